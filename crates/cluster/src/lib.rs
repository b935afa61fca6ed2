//! The control plane of a single-leader cluster: membership, leases, failover and the slot map.
//!
//! The design follows Vertical Paxos (Lamport, Malkhi and Zhou, 2009). A small Raft group acts as
//! the configuration master. It decides each shard's epoch, leader and electable set, and carries
//! no user data. In this crate, "the leader" is a shard's data leader, and the leader of the Raft
//! group is always called "the Raft leader". "Rule N" refers to docs/safety-rules.md.
//!
//! A failover is safe for three reasons, each of which is argued in one module:
//! * `lease`: two leaders never serve at the same time (rule 11).
//! * `controller::choose`: the new leader has every acknowledged write (rule 9). That module also
//!   lists the exceptions, such as `acks async`.
//! * `control::electable`: commits and elections use intersecting quorums, even while the electable
//!   set changes (rule 10).
//!
//! [`state`] is the replicated state machine, [`controller`] makes the Raft leader's decisions, and
//! [`control::Control`] combines all parts for one node. Nothing here does I/O: the caller passes
//! in the time as milliseconds of a monotonic clock, and carries out the returned actions.

#![forbid(unsafe_code)]

pub mod bootstrap;
pub mod control;
pub mod controller;
mod event;
pub mod feature_level;
mod lease;
pub mod memory;
mod message;
mod plan;
mod request;
pub mod sharding;
mod stage;
pub mod state;

pub use trefoil_consensus as raft;
