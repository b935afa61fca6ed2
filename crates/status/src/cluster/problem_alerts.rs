//! The alerts for the problems that nodes report about themselves.

use trefoil_replica::health::{Cause, Severity};

use super::alerts::{Found, Health, Kind};
use super::group::{Group, Member};
use super::incidents::Part;
use crate::report::Problem;

/// The causes that the other alerts explain better, from the cluster's view.
const COVERED: [Cause; 3] = [Cause::StampsAhead, Cause::NoMajority, Cause::Evacuated];
/// The same for a follower, unless its leader believes that it is streaming.
const SEEN_BY_LEADER: [Cause; 4] =
    [Cause::Loading, Cause::Syncing, Cause::NoLeader, Cause::Deposed];
/// The causes of a node that has no complete copy of a leader's data, or should not serve it.
const UNPROMOTABLE: [Cause; 7] = [
    Cause::NeverSynced,
    Cause::Unformed,
    Cause::PeerRefused,
    Cause::Rejected,
    Cause::Removed,
    Cause::Loading,
    Cause::Recovering,
];
/// The causes that a scrub reports.
const OF_SCRUB: [Cause; 3] = [Cause::DamagedFile, Cause::DataMismatch, Cause::ScrubOverdue];

impl Member {
    pub(super) fn problem(&self, cause: &str) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.cause == cause)
    }

    pub(super) fn obstacle_to_promotion(&self) -> Option<&Problem> {
        UNPROMOTABLE.iter().find_map(|cause| self.problem(cause.name()))
    }

    /// Why a follower's link to its leader is down, if it says so.
    pub(super) fn link_error(&self) -> Option<&str> {
        self.problems.iter().find_map(|problem| problem.link_error.as_deref())
    }
}

pub(super) fn about_problems(group: &Group, member: &Member, found: &mut Found) {
    let is_streaming = member.lag.as_ref().is_some_and(|lag| lag.state == "streaming");
    let refusal = group.promise.as_ref().filter(|_| member.leads).map(|it| &it.cause);
    for problem in member.problems.iter().filter(|it| Some(&it.cause) != refusal) {
        let is_among = |causes: &[Cause]| causes.iter().any(|it| it.name() == problem.cause);
        if is_among(&COVERED) || is_among(&SEEN_BY_LEADER) && !member.leads && !is_streaming {
            continue;
        }
        let name = &member.node;
        let text = match problem.severity == Severity::Unready.name() {
            _ if is_among(&[Cause::LogFailed]) => match &problem.disk_usage {
                Some(usage) => format!("node {name} can't write its log; the disk holds {usage}"),
                None => format!("node {name} can't write its log"),
            },
            true => format!("node {name} is not ready: {}", problem.text),
            false => format!("node {name}: {}", problem.text),
        };
        let health = match problem.severity.as_str() {
            name if name == Severity::Notice.name() => Health::Healthy,
            name if name == Severity::WritesRefused.name() => Health::Down,
            _ => Health::Degraded,
        };
        let kind = if is_among(&OF_SCRUB) { Kind::Scrub } else { Kind::NodeState };
        let is_handover = is_among(&[Cause::Paused]) && group.failover_stage().is_some();
        let advice = match problem.advised_timeout_ms {
            Some(ms) => problem.advice.replace("MS", &ms.to_string()),
            None if is_handover => "wait for the failover to finish".into(),
            None => problem.advice.clone(),
        };
        found.add_problem(kind, health, text, &Problem { advice, ..problem.clone() });
        if is_handover {
            found.counts_as(Part::Symptom);
        }
    }
}
