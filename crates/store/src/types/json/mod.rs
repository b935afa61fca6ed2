//! JSON documents: written values, with later edits laid over them.
//!
//! A value that a client writes is one element, however large. An edit inside it is another
//! element, which names the path to its place and the value that it applies to. Reads combine
//! them, and ignore edits whose value has been replaced or deleted. ADR 57 gives the reasons.

mod data_type;
mod defrag;
pub(crate) mod edit;
mod name;
mod node;
mod patch;
pub(crate) mod plan;
mod rows;
pub(crate) mod slot;
#[cfg(test)]
pub(crate) mod tests;

pub use data_type::Json;
pub(super) use data_type::JsonType;
pub use edit::{Change, JsonEdit};
pub use node::Node;
pub use patch::Patch;
pub use plan::{BYTES_MAX, JsonError, Plan};
