//! Nodes at `maxclients`. They refuse the connection that asks for their report, and go on serving
//! the clients that they have.
//!
//! A refusal shows only that the process accepts connections. Such a node counts as running if
//! other nodes see it working, and as unreachable otherwise.

use trefoil_replica::health::Cause;

use super::group::Member;
use super::members::{is_heard, silence};
use crate::answer::{Answer, is_lack_of_room};
use crate::report::{ClusterView, Problem};

/// The problem that the node would report, if `error` says that it has no room.
pub(super) fn problem(error: &str) -> Option<Problem> {
    let cause = Cause::ClientsRefused;
    is_lack_of_room(error).then(|| Problem {
        cause: cause.name().into(),
        severity: cause.severity().name().into(),
        text: format!("it is running, but refuses new connections and can't be queried ({error})"),
        advice: cause.advice().into(),
        ..Problem::default()
    })
}

/// Whether a member says that it receives its leader's log and heartbeats.
fn follows_live_leader(member: &Member) -> bool {
    member.is_linked && member.problem(Cause::NoLeader.name()).is_none()
}

/// Replaces the error of each full node that works with a problem. Returns the address and the
/// problem of the leader, if it is one of them.
pub(super) fn count_full_nodes_as_running(
    members: &mut [Member],
    answers: &[&Answer],
    view: Option<&ClusterView>,
) -> Option<(String, Problem)> {
    let followers = || members.iter().filter(|it| it.trouble.is_none() && it.kind == "data");
    let is_followed = followers().next().is_none() || followers().any(follows_live_leader);
    for member in &mut *members {
        // A shard of one node has no view of its own.
        let seen = view.and_then(|view| view.member(&member.node)?.state.as_deref());
        let is_heard = is_heard(member, member.gossip.as_deref().or(seen));
        let works = match &member.lag {
            _ if member.leads => is_heard && is_followed,
            Some(lag) => silence(lag).is_none(),
            None => is_heard,
        };
        if let Some(problem) = member.trouble.as_deref().and_then(problem).filter(|_| works) {
            member.not_ready = member.trouble.take();
            (member.is_full, member.problems) = (true, vec![problem]);
        }
    }
    let leader = full_leader(answers, members);
    members.iter_mut().for_each(|member| member.has_full_leader = leader.is_some());
    leader
}

/// Under REPLICAOF, a leader without a report is known only by its address.
fn full_leader(answers: &[&Answer], members: &[Member]) -> Option<(String, Problem)> {
    if let Some(leader) = members.iter().find(|it| it.leads) {
        let problem = leader.problems.first().filter(|_| leader.is_full)?;
        return Some((leader.address.clone(), problem.clone()));
    }
    members.iter().filter(|it| follows_live_leader(it)).find_map(|follower| {
        let address = follower.follows.as_ref()?;
        let answer = answers.iter().find(|it| it.contact.address == *address)?;
        Some((address.clone(), problem(answer.trouble.as_ref()?)?))
    })
}
