//! Live membership for multi-leader and leaderless clusters.
//!
//! All data nodes of such a cluster form one Raft group that replicates the [member table](table).
//! The group decides nothing else, so clients are served even while it has no majority. [`Agent`]
//! is one node's part in it. The crate does no I/O and reads no clock.

#![forbid(unsafe_code)]

mod agent;
mod founding;
mod message;
mod stored;
pub mod table;

pub use agent::{Agent, Liveness, Output, Request, View};
pub use founding::Founding;
pub use message::{JoinRequest, Message};
pub use stored::{Stored, StoredError};

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain data always encodes")
}
