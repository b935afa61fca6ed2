//! Data as clients make it: the real commands on strings, lists, hashes, sets and sorted sets, drawn at
//! random, and all that a key holds, to be compared.
//!
//! What a command should do is no question here (Valkey answers it elsewhere), but whether replay and
//! replication make the same of it.

mod draw;
mod line;
mod script;
mod shown;

pub(crate) use draw::{Lengths, draw};
pub(crate) use line::Line;
pub(crate) use shown::Shown;
