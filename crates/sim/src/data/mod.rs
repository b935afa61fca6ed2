//! The simulated workload: random real commands on strings, lists, hashes, sets and sorted sets,
//! and a comparable copy of a key's contents.
//!
//! The simulations check that replay and replication reproduce each command's result. Other tests
//! check the result itself against Valkey.

mod draw;
mod line;
mod script;
mod shown;

pub(crate) use draw::{Lengths, draw, draw_line, typed_keys};
pub(crate) use line::{Line, document_text};
pub(crate) use shown::Shown;
