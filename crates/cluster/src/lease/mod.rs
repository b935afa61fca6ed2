//! The leader lease, which prevents split brain (rule 11).
//!
//! A leader replies to clients only while it holds the lease. It periodically asks all voters for a
//! renewal. Once a majority has granted a request that was sent at time `t`, the lease lasts until
//! `t + lease_ms` on the leader's clock.
//!
//! Two leases never overlap:
//! 1. A voter refuses to renew an epoch once a revocation of it is in the voter's Raft log, whether
//!    or not that entry is committed.
//! 2. A committed revocation is in the logs of a majority, which intersects every renewing
//!    majority. Every successful request was therefore sent before the revocation committed.
//! 3. The Raft leader learns of the commit later still. It then waits `lease_ms + drift_ms` on its
//!    own clock before it proposes the next grant (`controller::elect`).
//!
//! Both times grow with `failover-timeout`. `state::Timers` covers a change of it.
//!
//! No two clocks are compared. Their rates must only differ by less than `drift_ms` over one lease.
//!
//! Step 2 also holds while the voters change. A request names the leader's configuration, and a
//! voter responds only if that equals the newest configuration in its own log. The next
//! configuration is committed by a majority that intersects every majority of the previous one, and
//! the voter in the intersection no longer responds to the old one. During joint consensus a
//! renewal needs a majority of both sets of voters, as a commit does.
//!
//! Lease state is not persisted. A restarted leader has no lease until it has requested one.

mod holder;
mod voter;

pub(crate) use holder::LeaseHolder;
pub(crate) use voter::{Voter, VoterView};

#[cfg(test)]
mod tests;
