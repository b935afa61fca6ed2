//! Access control lists: users, their permissions, and the log of denials.
//!
//! Users live in the replicated catalog. `aclfile` and `requirepass` supply node-local users for
//! names that the catalog has never held. The commands are in `families::acl`, and logging in is
//! in [`crate::auth`].

pub(crate) mod account;
mod commands;
pub(crate) mod denial;
pub mod file;
pub mod log;
mod needs;
mod registry;
pub mod revocation;
mod rules;
pub(crate) mod selector;
mod user;

pub use account::{Account, Source, has_requirepass, random_bytes};
pub use commands::categories;
pub use commands::{CATEGORIES, commands_in};
pub use registry::Acl;
pub use registry::Users;
pub use rules::{InvalidRule, NewChannels};
pub use rules::{check_name, excerpt, hex};
pub use selector::Selector;
pub use user::User;
pub(crate) use user::{hash as password_hash, is_same};
