//! Whether client commands work on this node, judged by the node's own state.
//!
//! The HTTP endpoint additionally probes the nodes that commands would be forwarded to.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Shards;
use trefoil_config::region_map::Participation;
use trefoil_config::settings::FollowerWrites;
use trefoil_replication::leaderless::Unavailable;
use trefoil_replication::single_leader::Consistency;

use crate::replica::Replica;
use crate::replication::{LinkState, Role};
use crate::wal::LogHealth;

/// Why a node should get no clients now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotReady {
    /// Data is being loaded from disk or from the leader.
    #[error("loading")]
    Loading,
    /// A leader restarted after a crash.
    #[error("recovering: waiting for the followers to report their log positions")]
    Recovering,
    /// The node neither leads nor knows which node to follow.
    #[error("deposed: this node is not the leader and doesn't know the current one")]
    Deposed,
    /// A follower that may hold uncommitted records.
    #[error("following: the leader has not yet confirmed that the local data is committed")]
    NotCaughtUp,
    /// A follower that can neither forward commands nor check that its data is fresh.
    #[error("following: the link to the leader is down")]
    NoLeader,
    /// A leader whose lease has expired.
    #[error("the leader has lost contact with the majority of the cluster")]
    NoMajority,
    /// Writes get NOREPLICAS.
    #[error("too few followers are attached to acknowledge writes")]
    TooFewFollowers,
    /// Writes get MISCONF.
    #[error("the log can't be written")]
    LogFailed,
    /// Writes get MISCONF.
    #[error("the other members reject this node because it has lost data")]
    LostData,
    /// Writes get MISCONF.
    #[error("the log has timestamps in the future; see REPLICATION CLOCK")]
    StampsAhead,
    /// The node's member is still copying data.
    #[error("this node is joining the cluster")]
    Joining,
    /// The node's member is leaving or has left.
    #[error("this node is being removed from the cluster, or has been")]
    Leaving,
    /// Commands on some or all keys get NOQUORUM.
    #[error("{0}")]
    NoQuorum(Unavailable),
}

/// Returns the role in which the node serves clients.
///
/// # Errors
/// Reads or writes with the default settings would fail.
pub fn readiness(replica: &Replica) -> Result<Role, NotReady> {
    match replica.regions.as_ref().map(|regions| regions.map().participation()) {
        Some(Participation::Joining) => return Err(NotReady::Joining),
        Some(Participation::Leaving | Participation::Removed) => return Err(NotReady::Leaving),
        Some(Participation::Active) | None => {}
    }
    let role = match replication_readiness(replica) {
        Err(NotReady::NoLeader) if works_without_leader(replica) => Role::Following,
        other => other?,
    };
    if replica.log.health() != LogHealth::Writing {
        return Err(NotReady::LogFailed);
    }
    if replica.are_stamps_ahead() {
        return Err(NotReady::StampsAhead);
    }
    if role == Role::Leading && replica.replication.is_blocked() {
        return Err(NotReady::TooFewFollowers);
    }
    Ok(role)
}

/// The part of readiness that says whether this node keeps up with writes made elsewhere.
pub fn replication_readiness(replica: &Replica) -> Result<Role, NotReady> {
    let replication = &replica.replication;
    let is_linked = || replication.leader().is_some_and(|it| it.state == LinkState::Streaming);
    match replication.role() {
        Role::Loading => Err(NotReady::Loading),
        Role::Recovering => Err(NotReady::Recovering),
        Role::Deposed => Err(NotReady::Deposed),
        role @ Role::Following if replica.settings.replication.is_witness() => Ok(role),
        Role::Following if !replication.is_ready() => Err(NotReady::NotCaughtUp),
        Role::Following if !is_linked() => Err(NotReady::NoLeader),
        Role::Following => Ok(Role::Following),
        Role::Leading if !replica.control_plane.lease.holds() => Err(NotReady::NoMajority),
        Role::Leading => has_quorum(replica).map(|()| Role::Leading),
    }
}

/// Whether this follower is configured as a read-only replica that may serve stale data.
#[must_use]
pub fn works_without_leader(replica: &Replica) -> bool {
    let settings = &replica.settings;
    settings.freshness.follower_writes() != FollowerWrites::Forward
        && settings.freshness.consistency() == Consistency::Eventual
        && settings.replication.serve_stale_data.load(Relaxed)
}

fn has_quorum(replica: &Replica) -> Result<(), NotReady> {
    let Some(regions) = &replica.regions else { return Ok(()) };
    if regions.has_lost_data() {
        return Err(NotReady::LostData);
    }
    let (quorum, quorums) = (&regions.quorum, replica.quorums());
    let lack = quorum
        .unavailable(quorums, quorum.served().with(Shards::COMMON))
        .or_else(|| quorum.unavailable_elsewhere(quorums));
    lack.map_or(Ok(()), |lack| Err(NotReady::NoQuorum(lack)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::NoHost;

    #[test]
    fn a_node_is_ready_if_its_data_may_be_read_and_its_log_written() {
        let replica = Replica::for_tests(NoHost);
        assert_eq!(readiness(&replica), Ok(Role::Leading));
        replica.replication.set_role(Role::Following);
        replica.replication.set_ready(false);
        assert_eq!(readiness(&replica), Err(NotReady::NotCaughtUp));
        replica.replication.set_ready(true);
        assert_eq!(readiness(&replica), Err(NotReady::NoLeader));
        replica.replication.set_leader(Some(crate::replication::LeaderLink {
            host: "leader".into(),
            port: 6379,
            state: LinkState::Streaming,
            node: Some(trefoil_clock::NodeId(2)),
            end: trefoil_clock::Lsn::ZERO,
            heard_ms: 1,
            trouble: None,
        }));
        assert_eq!(readiness(&replica), Ok(Role::Following));
        for (role, reason) in [
            (Role::Loading, NotReady::Loading),
            (Role::Recovering, NotReady::Recovering),
            (Role::Deposed, NotReady::Deposed),
        ] {
            replica.replication.set_role(role);
            assert_eq!(readiness(&replica), Err(reason));
        }
        replica.replication.set_role(Role::Leading);
        replica.log.set_health(LogHealth::Refusing);
        assert_eq!(readiness(&replica), Err(NotReady::LogFailed));
    }
}
