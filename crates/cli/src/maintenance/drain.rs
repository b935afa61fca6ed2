//! Drains a node: marks it, and waits until other nodes have taken over its roles.

use anyhow::{Context as _, Error, Result, anyhow, bail};
use trefoil_cluster::state::Drain;
use trefoil_status::cluster::{Group, Member};

use super::clients;
use super::spare::{is_alone_in_group, obstacle_to_stop, spare_voters, successors};
use super::steps::{self, Step, ask, checked};
use crate::home::vacate;
use crate::progress::say;
use crate::status::Survey;
use crate::target::Target;

const HANDOVERS_MAX: usize = 3;

/// Returns when the node can be stopped.
pub(super) fn run(target: &Target, survey: &Survey, id: &str, is_forced: bool) -> Result<()> {
    let (label, home) = (survey.label(id), running(target, survey, id)?);
    let check = |survey: &Survey| match obstacle_to_stop(survey, id) {
        Some(obstacle) if !is_forced => Err(anyhow!(
            "the cluster cannot do without {label}: {obstacle}\nRestore or add nodes, or change the \
             policy. To drain it anyway, pass --force."
        )),
        obstacle => Ok(obstacle),
    };
    checked(&home, |it| check(&it))?;
    if let Some(node) = survey.node(id).filter(|_| is_alone_in_group(survey, id)) {
        vacate(&home, survey, &node.group);
    }
    start(target, survey, id, Drain::Maintenance)?;
    say(&format!("{label} now fails /readyz, and has left service discovery."));
    // The second check notices a failure or another drain in the meantime.
    let drained = finish(&home, id, check);
    let obstacle = drained.map_err(|error| match survey.is_drained(id) || is_forced {
        true => error,
        false => undo(target, survey, id, &error),
    })?;
    clients::report(target, survey, id);
    say(&match obstacle {
        None => format!("{label} is drained, and it is safe to stop it."),
        Some(why) => {
            format!("Warning: {label} is drained, but stopping it causes an outage: {why}")
        }
    });
    Ok(())
}

/// Hands the node's roles over, and returns the result of `check` for a state in which that is
/// complete. A node that could take a role may turn up only while the check is retried.
fn finish<T>(home: &Target, id: &str, check: impl Fn(&Survey) -> Result<T>) -> Result<T> {
    for _ in 0..HANDOVERS_MAX {
        steps::run(home, |it| hand_over(it, id, &[]).filter(|_| it.is_drained(id)))?;
        let result = checked(home, |survey| {
            if !survey.is_drained(id) {
                bail!("{} has restarted, or its drain was cancelled", survey.label(id));
            }
            let result = check(&survey)?;
            Ok(hand_over(&survey, id, &[]).is_none().then_some(result))
        })?;
        if let Some(result) = result {
            return Ok(result);
        }
    }
    bail!("the node's roles keep changing; see `trefoil status`")
}

/// Ends a drain.
pub(super) fn cancel(target: &Target, survey: &Survey, id: &str) -> Result<()> {
    let label = survey.label(id);
    running(target, survey, id)?;
    let is_leaving = survey.status.membership.as_ref().is_some_and(|table| {
        let is_witness = survey.node(id).is_some_and(|node| node.role.name() == "witness");
        !is_witness && table.nodes.iter().all(|row| row.node != id || row.state == "leaving")
    });
    if is_leaving {
        bail!("the removal of {label} can no longer be cancelled; finish it with --remove");
    }
    ask(target, survey, id, &["REPLICATION", "DRAIN", "CANCEL"])?;
    say(&match survey.is_drained(id) || survey.has_removal_notice(id) {
        true => format!("{label} is back in service."),
        false => format!("{label} was not drained."),
    });
    Ok(())
}

/// The node as a target, if it has answered.
fn running(target: &Target, survey: &Survey, id: &str) -> Result<Target> {
    let node = survey.node(id).context("the node is not a member")?;
    if survey.report(id).is_none() {
        let why = node.error.as_deref().unwrap_or("no reply");
        bail!("cannot reach {} at {}: {why}", survey.label(id), node.address);
    }
    target.at(&node.address)
}

/// Marks the node as drained.
pub(super) fn start(target: &Target, survey: &Survey, id: &str, drain: Drain) -> Result<()> {
    ask(target, survey, id, &["REPLICATION", "DRAIN", drain.name()]).map(drop)
}

/// Ends the drain after `error`, and adds to the error whether that has worked.
pub(super) fn undo(target: &Target, survey: &Survey, id: &str, error: &Error) -> Error {
    let label = survey.label(id);
    match ask(target, survey, id, &["REPLICATION", "DRAIN", "CANCEL"]) {
        Ok(_) => anyhow!("{error:#}\n{label} is back in service."),
        Err(_) => {
            anyhow!("{error:#}\n{label} may still be drained; --cancel or a restart ends that.")
        }
    }
}

/// The next step in moving a drained node's roles to other nodes, as far as any can take them.
/// Leadership goes to none of the nodes to `avoid`.
pub(super) fn hand_over(survey: &Survey, id: &str, avoid: &[String]) -> Option<Step> {
    let label = survey.label(id);
    let has_peer = || survey.status.nodes.iter().any(|node| survey.is_available(&node.node));
    if survey.report(id).is_some_and(|report| report.primary_shards > 0) && has_peer() {
        return Some(Step::wait(format!("Moving the primary roles of {label} to other nodes")));
    }
    let (group, member) = survey.member(id).filter(|(group, _)| group.managed)?;
    let voters = || survey.members().filter(|it| it.vote == "voter");
    if 2 * voters().filter(|it| it.trouble.is_none()).count() <= voters().count() {
        return None;
    }
    if member.may_lead {
        return Some(Step::wait(format!("Barring {label} from leading")));
    }
    let has_spare = match survey.is_pair() {
        true => !member.leads && voters().chain(spare_voters(survey)).any(|it| it.leads),
        false => spare_voters(survey).next().is_some(),
    };
    let leads_voters = group.control.leader.as_deref().is_none_or(|leader| leader == id)
        && voters().any(|it| survey.is_available(&it.node));
    move_leadership(survey, group, member, avoid).or_else(|| {
        if member.vote == "voter" && has_spare {
            return Some(Step::wait(format!("Moving the vote of {label} to another node")));
        }
        leads_voters
            .then(|| Step::wait("Waiting for another node to lead the control plane".into()))
    })
}

/// The next step in moving leadership from `member` to a node that is not to be avoided.
pub(super) fn move_leadership(
    survey: &Survey,
    group: &Group,
    member: &Member,
    avoid: &[String],
) -> Option<Step> {
    let text = format!("Moving leadership away from {}", survey.label(&member.node));
    if !member.leads {
        // The next leader has been elected, or is about to be.
        let leader = group.members.iter().find(|it| it.leads);
        let is_pending = match leader {
            Some(leader) => leader.trouble.is_none() && leader.role.as_deref() != Some("leader"),
            None => {
                group.members.iter().any(|it| it.electable && it.may_lead && it.trouble.is_none())
            }
        };
        return is_pending.then(|| Step::wait("Waiting for the new leader".into()));
    }
    let (avoided, fit): (Vec<_>, Vec<_>) =
        successors(survey, group).partition(|it| avoid.contains(&it.node));
    let zones = &group.control.leader_zones;
    let best = fit.iter().min_by_key(|it| zones.iter().position(|zone| *zone == it.zone))?;
    Some(match avoided.is_empty() {
        true => Step::send(text, &member.node, &["FAILOVER", "NOW"]),
        false => Step::send(text, &member.node, &["FAILOVER", "NOW", "NODE", &best.node]),
    })
}
