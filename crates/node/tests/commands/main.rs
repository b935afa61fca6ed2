//! Workers and sessions, driven by commands. These tests need the command table of `trefoil-admin`.

mod acl;
mod applier;
mod batches;
mod blocking;
mod eviction;
mod expiry;
mod long_calls;
mod output_limits;
mod pubsub;
mod roles;
mod transactions;
