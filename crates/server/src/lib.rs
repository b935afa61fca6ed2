//! Runs a node: its threads, sockets, files and HTTP endpoints. The crates below make the decisions.

mod allocator;
mod background;
mod baton;
mod carrier;
mod certificates;
mod clock;
mod clock_sync;
mod control;
mod feature_level;
mod front;
mod http;
mod logging;
mod membership;
mod migration;
mod node_client;
mod node_link;
mod peers;
pub mod pem;
mod polling;
mod redis_links;
mod runtime_file;
mod serve;
mod shard_links;
mod snapshots;
mod socket;
mod spawn;
mod sql;
mod startup;
mod status;
mod supervision;
pub mod terminal;
mod threads;
mod transport;
mod wal_receiver;
mod worker_thread;

pub use logging::report_fatal;
pub use serve::{serve, serve_gateways};

/// [`allocator`] tunes and collects this allocator's heaps.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
