//! Access control lists: users, their permissions, and the log of denials.
//!
//! Users live in the replicated catalog. `aclfile` and `requirepass` supply node-local users for
//! names that the catalog has never held. The commands are in `families::acl`, and logging in is
//! in [`crate::auth`].

mod account;
mod commands;
mod denial;
pub(crate) mod file;
pub(crate) mod log;
mod login;
mod needs;
mod registry;
mod rules;
mod selector;
#[cfg(test)]
mod tests;
mod user;

pub(crate) use account::{Account, Source, has_requirepass, random_bytes};
pub(crate) use commands::{CATEGORIES, commands_in};
pub use login::{Caller, Identity, Login};
pub use registry::{Acl, load_at_start};
pub use rules::{InvalidRule, NewChannels};
pub(crate) use rules::{check_name, excerpt, hex};
pub(crate) use selector::Selector;
pub use user::User;

/// The user of connections that have not logged in. It cannot be deleted.
pub(crate) const DEFAULT_USER: &[u8] = b"default";
