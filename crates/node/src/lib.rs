//! Serves clients from a replica: workers, sessions, routing, pub/sub and blocked clients.
//!
//! The server owns the sockets and threads, and drives one [`event_loop::EventLoop`] on each worker
//! thread.

pub mod acl;
pub mod activity;
pub mod auth;
pub mod cache_mode;
pub mod certificates;
pub mod changes;
pub mod clients;
pub mod cluster_name;
pub mod control;
pub mod editor_login;
pub mod editors;
pub mod event_loop;
pub mod fan_out;
pub mod figures;
mod homes;
#[cfg(all(test, shuttle))]
mod interleavings;
mod invoke;
mod journal;
pub mod long_calls;
pub mod mail;
pub mod monitors;
pub mod node;
pub mod peer_auth;
pub mod proxy;
pub mod scripting;
pub mod session;
pub mod shutdown;
pub mod sql_login;
pub mod startup;
mod sync;
pub mod table;
pub mod testing;
pub mod tracking;
pub mod waiters;
pub mod worker;
