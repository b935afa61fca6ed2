//! A read-only PostgreSQL-protocol endpoint for the monitoring views.
//!
//! `connection` logs a client in, and `session` answers its messages. `translate` turns a SELECT
//! into SQLite's dialect, and `engine` runs it on a throwaway in-memory database that holds one
//! [`Status`]. Connections reach the node only through [`Backend`].

#![forbid(unsafe_code)]

mod backend;
mod connection;
mod engine;
mod error;
mod lexer;
mod limits;
mod parameters;
mod sample;
mod server;
mod session;
mod statement;
mod translate;
mod types;
mod views;
mod wire;

pub use backend::{
    Backend, Denied, LogicalSlot, Login, Receiver, Replica, ReplicaState, Slot, Status, SyncState,
};
pub use sample::sample;
pub use server::Server;
pub use statement::check_syntax;

#[cfg(test)]
mod tests;
