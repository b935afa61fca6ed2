//! The threads that check the node's time against other nodes.

mod links;
mod thread;

pub(crate) use thread::ClockThread;
