//! Removes a node from its cluster for good, whether it is running or dead.

use anyhow::{Context as _, Result, bail};
use trefoil_cluster::state::Drain;
use trefoil_status::record::rows;

use super::spare::{
    is_static_member, is_whole_member, obstacle_to_removal, obstacle_to_stop, weakens_acks,
};
use super::steps::{self, REQUEST_TIMEOUT, Step, checked, survivor};
use super::{clients, drain, notice};
use crate::home::vacate;
use crate::member_table::follow;
use crate::progress::say;
use crate::status::Survey;
use crate::target::Target;

/// `trefoil cluster drain NODE --remove`.
pub(super) fn run(target: &Target, survey: &Survey, id: &str, grace: u32) -> Result<()> {
    let (ids, label) = ([id.to_owned()], survey.label(id));
    let group = &survey.node(id).context("the node is not a member")?.group;
    let home =
        survivor(target, survey, &ids, group).with_context(|| format!("cannot remove {label}"))?;
    let is_static = is_static_member(survey, id) && survey.report(id).is_some();
    let current = if is_static { check_static(&home, id)? } else { check(&home, id)? };
    let is_region = (is_static || is_whole_member(&current, id)) && current.report(id).is_some();
    if is_region && has_homed_keys(&home, group)? {
        bail!(
            "cannot remove {label}: region {group} is the home of keys (see `trefoil home list`); \
             first move them with `trefoil home set PREFIX REGION`"
        );
    }
    if is_region {
        vacate(&home, &current, group);
    }
    if is_static {
        return notice::around(&home, &current, &ids, grace, || {
            prepare_static(&home, &current, id, group)
        });
    }
    warn_about_acks(&current, &ids);
    notice::around(&home, &current, &ids, grace, || remove(&home, id, &ids))?;
    if survey.report(id).is_some() {
        say(&format!("Stop {label} now. It can join again only with an empty data directory."));
    }
    Ok(())
}

/// Like [`check`], for a member of a static list. Regions do not depend on each other.
fn check_static(home: &Target, id: &str) -> Result<Survey> {
    checked(home, |survey| {
        match obstacle_to_stop(&survey, id).filter(|_| survey.status.mode == "leaderless") {
            Some(obstacle) => bail!("cannot remove {}: {obstacle}", survey.label(id)),
            None => Ok(survey),
        }
    })
}

/// Drains a member of a static list until no slot needs its log. Only the operator can edit the
/// list.
fn prepare_static(home: &Target, survey: &Survey, id: &str, name: &str) -> Result<()> {
    let label = survey.label(id);
    let next = |survey: &Survey| {
        let Some(report) = survey.report(id) else {
            return Some(Step::wait(format!("Waiting for {label} to answer")));
        };
        if report.drain.as_deref() != Some(Drain::Removal.name()) {
            let words = ["REPLICATION", "DRAIN", Drain::Removal.name()];
            return Some(Step::send(format!("Draining {label}"), id, &words));
        }
        let Some(slot) = &report.delaying_slot else { return drain::hand_over(survey, id, &[]) };
        Some(Step::wait(format!(
            "Waiting for changes slot {slot}; read and acknowledge it, or drop it"
        )))
    };
    // This ends the wait of an earlier run, so that the new one covers the writes since then.
    drain::start(home, survey, id, Drain::Maintenance)?;
    steps::run(home, next).map_err(|error| drain::undo(home, survey, id, &error))?;
    clients::report(home, survey, id);
    say(&format!(
        "{label} is drained, but still in the static member list. Change its entry in --regions to \
         `{name}=` on the other nodes, and restart them one at a time. Then stop it."
    ));
    Ok(())
}

/// MEMBER REMOVE checks this too, but only after the drain has sent the clients away. A refusal
/// of HOME LIST leaves the check to that command.
fn has_homed_keys(target: &Target, region: &str) -> Result<bool> {
    let rules = target.connect()?.ask(&["HOME", "LIST"]);
    Ok(rules.is_ok_and(|rules| rows(&rules).iter().any(|rule| rule.text("region") == region)))
}

/// Prints a warning if writes will no longer wait for a follower.
pub(super) fn warn_about_acks(survey: &Survey, ids: &[String]) {
    if weakens_acks(survey, ids) {
        say("Warning: acks changes to async when the removal of the last follower begins.");
    }
}

/// Returns a state in which the cluster can do without the node.
fn check(home: &Target, id: &str) -> Result<Survey> {
    checked(home, |survey| match obstacle_to_removal(&survey, &[id.to_owned()]) {
        Some(obstacle) => bail!("cannot remove {}: {obstacle}", survey.label(id)),
        None => Ok(survey),
    })
}

/// Removes one of the `leaving` nodes, through `home`, which stays.
pub(super) fn remove(home: &Target, id: &str, leaving: &[String]) -> Result<()> {
    let survey = check(home, id)?;
    let (label, is_running) = (survey.label(id), survey.report(id).is_some());
    if survey.node(id).is_none() {
        bail!("node {label} is not a member; it may have been removed already");
    }
    let undo = |error| if is_running { drain::undo(home, &survey, id, &error) } else { error };
    if is_running {
        // A drain for removal can change `acks` to `async`, and the node must not lead by then.
        if survey.member(id).is_some_and(|(group, member)| group.managed && member.leads) {
            drain::start(home, &survey, id, Drain::Maintenance)?;
            let hand_over =
                |it: &Survey| drain::hand_over(it, id, leaving).filter(|_| it.is_drained(id));
            steps::run(home, hand_over).map_err(undo)?;
        }
        drain::start(home, &survey, id, Drain::Removal)?;
        steps::run(home, |it| release(it, id, leaving)).map_err(undo)?;
        // The second check notices a failure or another drain in the meantime.
        if is_in_service(&survey, id) {
            check(home, id).map_err(undo)?;
        }
        clients::report(home, &survey, id);
    }
    if is_whole_member(&survey, id) {
        start_table_change(home, &survey, id).map_err(undo)?;
        let table = follow(&mut home.connect()?, home)?;
        if table.is_none_or(|table| table.nodes.iter().any(|row| row.node == id)) {
            bail!("the removal of {label} was abandoned; see `trefoil cluster members`");
        }
    } else {
        steps::run(home, |it| forget(it, id))
            .context("the removal is incomplete; repeat the command")?;
    }
    say(&format!("{label} was removed from the cluster."));
    Ok(())
}

/// False for a node that an interrupted run has begun to take out of the member table.
fn is_in_service(survey: &Survey, id: &str) -> bool {
    let table = survey.status.membership.as_ref();
    table.is_none_or(|it| it.nodes.iter().any(|row| row.node == id && row.state != "leaving"))
}

/// The next step towards a running node that no election or write depends on.
fn release(survey: &Survey, id: &str, leaving: &[String]) -> Option<Step> {
    let label = survey.label(id);
    if survey.report(id)?.drain.is_none() {
        let text = format!("{label} has restarted; draining it again");
        return Some(Step::send(text, id, &["REPLICATION", "DRAIN", Drain::Removal.name()]));
    }
    drain::hand_over(survey, id, leaving).or_else(|| {
        let (_, member) = survey.member(id).filter(|(group, _)| group.managed)?;
        member.electable.then(|| Step::wait(format!("Taking {label} out of the electable set")))
    })
}

/// The next step in removing a node from its single-leader cluster or region. The member table
/// comes first, so that a repeated run still finds the node in its region.
fn forget(survey: &Survey, id: &str) -> Option<Step> {
    let (label, (group, member)) = (survey.label(id), survey.member(id)?);
    let is_running = survey.report(id).is_some();
    if member.kind == "by-hand" {
        return is_running
            .then(|| Step::wait(format!("Waiting for the others to disconnect {label}")));
    }
    let Some(leader) = group.leader.as_deref().filter(|leader| *leader != id) else {
        return Some(Step::wait("Waiting for another node to lead".into()));
    };
    let mut rows = survey.status.membership.iter().flat_map(|table| &table.nodes);
    Some(if member.electable {
        let text = format!("Taking {label} out of the electable set");
        Step::send(text, leader, &["REPLICATION", "FORGET", id])
    } else if rows.any(|row| row.node == id) {
        let words = ["MEMBER", "REMOVE", id, "FORCE"];
        let text = format!("Removing {label} from the member table");
        Step::send(text, leader, if is_running { &words[..3] } else { &words })
    } else {
        Step::send(format!("Removing {label} from the members"), leader, &["CLUSTER", "FORGET", id])
    })
}

/// Starts the removal of a leaderless node or a whole region. A running one hands its data over.
fn start_table_change(home: &Target, survey: &Survey, id: &str) -> Result<()> {
    let mut rows = survey.status.membership.iter().flat_map(|table| &table.nodes);
    let row = rows.find(|row| row.node == id).context("the node is not in the member table")?;
    let (mut connection, mut words) = (home.connect()?, vec!["MEMBER", "REMOVE", &row.name]);
    if survey.node(id).is_some_and(|node| !node.is_reachable()) {
        say(&format!("{} is down; the other replicas take over its shards.", survey.label(id)));
        words.push("FORCE");
    } else if row.state != "leaving" {
        // Changes run one at a time.
        follow(&mut connection, home)?;
    }
    connection.ask_within(REQUEST_TIMEOUT, &words).map(drop).map_err(|error| home.explain(error))
}
