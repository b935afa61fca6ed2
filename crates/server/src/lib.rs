//! Runs a node: its threads, sockets, files and HTTP endpoints. The crates below make the
//! decisions.

mod allocator;
mod background;
mod carrier;
mod changes;
mod clock;
mod clock_sync;
mod combiner;
mod control;
pub mod crash_log;
mod credentials;
mod defrag;
mod dns;
mod feature_level;
mod front;
mod http;
mod limits;
mod logging;
mod membership;
mod migration;
mod node_client;
mod peers;
mod polling;
mod proxy;
mod redis_links;
mod restore;
mod runtime_file;
mod serve;
mod shard_links;
mod snapshots;
mod spawn;
mod sql;
mod startup;
mod status;
mod stop;
mod supervision;
mod systemd;
pub mod terminal;
mod threads;
mod wal_receiver;
mod worker_thread;

pub use http::HealthCheck;
pub use logging::report_fatal;
pub use serve::{serve, serve_gateways, serve_in_process, serve_proxy};
pub use trefoil_node::proxy::has_parameter as is_proxy_parameter;
pub use trefoil_transport::pem;
