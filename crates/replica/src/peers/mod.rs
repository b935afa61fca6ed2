//! Links to other nodes, and the driver of the peer thread, which serves them in every mode.

pub mod compression;
pub mod driver;
pub mod link;
