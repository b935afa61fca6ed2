//! Whether client commands work on this node, judged by the node's own state.
//!
//! The HTTP endpoint additionally probes the nodes that commands would be forwarded to.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_cluster::state::Drain;
use trefoil_config::region_map::Participation;
use trefoil_config::settings::FollowerWrites;
use trefoil_replication::single_leader::Consistency;

use crate::health::{Cause, Detail, Problem};
use crate::replica::Replica;
use crate::single_leader::replication::{LeaderLink, LinkState, Role};
use crate::storage::wal::LogHealth;
use crate::sync::lock;

/// Returns the role in which the node serves clients.
///
/// # Errors
/// Reads or writes with the default settings would fail.
pub fn readiness(replica: &Replica) -> Result<Role, Problem> {
    obstacles(replica).into_iter().next().map_or(Ok(replica.replication.role()), Err)
}

/// The problems that make the node unready, with causes before their consequences.
pub(crate) fn obstacles(replica: &Replica) -> Vec<Problem> {
    let watched = replica.vitals.problems().into_iter().filter(|it| it.cause.is_unready());
    let (overdue, mut found): (Vec<_>, Vec<_>) =
        watched.partition(|it| it.cause == Cause::AcksOverdue);
    match replica.members().participation() {
        Participation::Joining => {
            found.push(Cause::Joining.because("this node is joining the cluster"));
        }
        Participation::Leaving | Participation::Removed => {
            let text = "this node is being removed from the cluster, or has been";
            found.push(Cause::Removed.because(text));
        }
        Participation::Active => {}
    }
    found.extend(replica.fence_problem());
    let displaced =
        replica.log.is_displaced().then(|| replica.log.integrity.lock().displaced.clone());
    if let Some(text) = displaced.flatten() {
        found.push(Cause::DirectoryReplaced.because(text));
    } else if replica.log.health() != LogHealth::Writing {
        found.push(match &**lock(&replica.vitals.disk_usage) {
            "" => Cause::LogFailed.because("the log can't be written"),
            usage => Cause::LogFailed
                .because(format!("the log can't be written; the disk holds {usage}"))
                .with(Detail::DiskUsage(usage.into())),
        });
    }
    // A rejected node's lack of a leader needs no advice of its own.
    let is_rejected = found.iter().any(|it| it.cause == Cause::Rejected);
    let is_tolerated =
        |it: &Problem| is_rejected || it.cause == Cause::NoLeader && works_without_leader(replica);
    found.extend(replication_readiness(replica).err().filter(|it| !is_tolerated(it)));
    if replica.is_loading_from_redis() {
        found.push(Cause::Loading.because("the Redis source's data is only partly loaded"));
    }
    if replica.are_stamps_ahead() {
        let text = "the log has timestamps in the future; see REPLICATION CLOCK";
        found.push(Cause::StampsAhead.because(text));
    }
    if replica.replication.is_leading() && replica.control_plane.is_interim() {
        let text = "this node leads only until a better placed one has its writes";
        found.push(Cause::InterimLeader.because(text));
    } else if replica.replication.is_leading() && replica.replication.is_blocked() {
        let text = "too few followers are attached to acknowledge writes";
        found.push(Cause::TooFewFollowers.because(text));
    }
    if found.is_empty() {
        found = overdue;
    }
    found.extend(replica.vitals.credential_problems().filter(|it| it.cause.is_unready()));
    found.extend(draining(replica));
    found
}

/// The problem of a node that is drained, or whose region is. It comes last, because the node's
/// commands still work.
#[must_use]
pub fn draining(replica: &Replica) -> Option<Problem> {
    if replica.is_evacuated() {
        return Some(Cause::Evacuated.because("evacuated: this region is out of service"));
    }
    let announced = replica.vitals.has_removal_notice().then_some(Drain::Removal);
    let purpose = announced.or(replica.vitals.drain())?.name();
    Some(Cause::Draining.because(format!("draining: this node is being prepared for {purpose}")))
}

/// The part of readiness that says whether this node keeps up with writes made elsewhere.
pub fn replication_readiness(replica: &Replica) -> Result<Role, Problem> {
    match replica.replication.role() {
        Role::Loading => Err(Cause::Loading.because("loading")),
        Role::Recovering => Err(Cause::Recovering
            .because("recovering: waiting for the followers to report their log positions")),
        Role::Deposed => Err(Cause::Deposed
            .because("deposed: this node is not the leader and doesn't know the current one")),
        role @ Role::Following if replica.topology().is_witness() => Ok(role),
        Role::Following => follows(replica).map(|()| Role::Following),
        Role::Leading if !replica.control_plane.lease.holds() => Err(Cause::NoMajority
            .because("the leader has lost contact with the majority of the cluster")),
        Role::Leading => replica.merging.check_quorum(replica).map(|()| Role::Leading),
    }
}

/// The problem of a follower without a link.
#[must_use]
pub fn no_leader() -> Problem {
    Cause::NoLeader.because("following: the link to the leader is down")
}

/// The problem of a follower whose first sync is not even under way.
fn never_synced(replica: &Replica, link: &LeaderLink) -> Option<Problem> {
    let LeaderLink { host, port, state, trouble, .. } = link;
    let is_stuck = replica.vitals.awaits_first_sync.load(Relaxed)
        && !replica.replication.is_ready()
        && matches!(state, LinkState::Down | LinkState::Connecting);
    if !is_stuck {
        return None;
    }
    let text = format!("following: it has never synced with {host}:{port}");
    Some(match trouble {
        Some(error) => with_link_error(Cause::NeverSynced, &text, error),
        None => Cause::NeverSynced.because(format!("{text} (connecting)")),
    })
}

fn with_link_error(cause: Cause, text: &str, error: &str) -> Problem {
    cause.because(format!("{text} (last error: {error})")).with(Detail::LinkError(error.into()))
}

fn follows(replica: &Replica) -> Result<(), Problem> {
    let link = replica.replication.leader();
    if let Some(problem) = link.as_ref().and_then(|link| never_synced(replica, link)) {
        return Err(problem);
    }
    let is_streaming = link.as_ref().is_some_and(|it| it.state == LinkState::Streaming);
    let problem = if !replica.replication.is_ready() {
        let text = "following: the leader has not yet confirmed that the local data is committed";
        Cause::Syncing.because(text)
    } else if !is_streaming {
        no_leader()
    } else if replica.vitals.is_leader_silent() {
        Cause::NoLeader.because("following: the leader does not respond")
    } else {
        return Ok(());
    };
    Err(match link.filter(|it| it.state == LinkState::Down).and_then(|it| it.trouble) {
        Some(error) => with_link_error(problem.cause, &problem.text, &error),
        None => problem,
    })
}

/// Whether this follower is configured as a read-only replica that may serve stale data.
#[must_use]
pub fn works_without_leader(replica: &Replica) -> bool {
    let settings = &replica.settings;
    settings.freshness.follower_writes() != FollowerWrites::Forward
        && settings.freshness.consistency() == Some(Consistency::Eventual)
        && settings.replication.serve_stale_data.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::NoHost;

    fn readiness(replica: &Replica) -> Result<Role, Cause> {
        super::readiness(replica).map_err(|problem| problem.cause)
    }

    #[test]
    fn a_node_is_ready_if_its_data_may_be_read_and_its_log_written() {
        let replica = Replica::for_tests(NoHost);
        assert_eq!(readiness(&replica), Ok(Role::Leading));
        replica.replication.set_role(Role::Following);
        replica.replication.set_ready(false);
        assert_eq!(readiness(&replica), Err(Cause::Syncing));
        replica.replication.set_ready(true);
        assert_eq!(readiness(&replica), Err(Cause::NoLeader));
        replica.replication.set_leader(Some(crate::single_leader::replication::LeaderLink {
            host: "leader".into(),
            port: 6379,
            state: LinkState::Streaming,
            node: Some(trefoil_clock::NodeId(2)),
            end: trefoil_clock::Lsn::ZERO,
            heard_ms: 1,
            trouble: None,
        }));
        assert_eq!(readiness(&replica), Ok(Role::Following));
        replica.vitals.set_leader_silent(true);
        assert_eq!(readiness(&replica), Err(Cause::NoLeader));
        for (role, reason) in [
            (Role::Loading, Cause::Loading),
            (Role::Recovering, Cause::Recovering),
            (Role::Deposed, Cause::Deposed),
        ] {
            replica.replication.set_role(role);
            assert_eq!(readiness(&replica), Err(reason));
        }
        replica.replication.set_role(Role::Leading);
        replica.log.set_health(LogHealth::Refusing);
        assert_eq!(readiness(&replica), Err(Cause::LogFailed));
    }
}
