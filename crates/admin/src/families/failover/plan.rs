//! FAILOVER PLAN: each candidate's lag and eligibility.

use trefoil_cluster::control::{ControlView, Done, Request};
use trefoil_cluster::controller::{Fitness, Outcome, Plan, PlanRow, Stage};
use trefoil_commands::CommandError;
use trefoil_node::worker::{Flow, NodeCall};

use crate::families::control_request;
use crate::families::fields::Fields;
use crate::families::keyspace::check_name;
use crate::topology::client_address;

/// `FAILOVER PLAN [keyspace]`.
pub(super) fn plan(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    check_name(call, 2)?;
    let view = control_request::view_of_cluster(call)?;
    let Some(done) = control_request::submit_and_wait(call, || Request::Plan)? else {
        return Ok(Flow::Retry);
    };
    let Done::Plan(plan) = done else {
        return Err(CommandError::Other("ERR unexpected control plane reply to FAILOVER PLAN"));
    };
    let now_ms = call.worker.replica.control_plane.lease.now_ms();
    let view = call.worker.replica.view_for_client(view, call.session.record.local);
    described(&plan, &view, now_ms).write(&mut call.reply());
    Ok(Flow::Continue)
}

fn described(plan: &Plan, view: &ControlView, now_ms: u64) -> Fields {
    let mut fields = Fields::default();
    fields.text("leader", plan.leader.to_string());
    fields.number("epoch", plan.epoch.0);
    fields.text("leader-end", format!("{}:{}", plan.leader_end.epoch, plan.leader_end.lsn));
    let (stage, detail) = describe_stage(plan.stage, now_ms);
    fields.text("stage", stage);
    fields.text("stage-detail", detail);
    fields.number("reports-needed", plan.reports_needed as u64);
    let (next, is_lossless) = match plan.outcome {
        Outcome::Leads(node) => (Some(node), true),
        Outcome::LeadsLacking(node) => (Some(node), false),
        Outcome::Nobody(_) => (None, false),
    };
    fields.text("next", next.map_or(String::new(), |node| node.to_string()));
    fields.flag("lossless", is_lossless);
    let delay_ms = view.damped_until_ms.map_or(0, |until_ms| until_ms.saturating_sub(now_ms));
    let delay = match next.filter(|_| delay_ms > 0) {
        Some(_) => format!(", after a delay of {delay_ms} ms because of repeated failovers"),
        None => String::new(),
    };
    fields.text("outcome", format!("{}{delay}", plan.outcome));
    fields.number("delay-ms", delay_ms);
    fields.maps("candidates", plan.rows.iter().map(|row| candidate(row, view)).collect());
    fields
}

fn candidate(row: &PlanRow, view: &ControlView) -> Fields {
    let member = view.state.members.get(&row.node);
    let mut fields = Fields::default();
    fields.text("node", row.node.to_string());
    fields.text("address", member.map(client_address).unwrap_or_default());
    let end = row.end.map(|end| format!("{}:{}", end.epoch, end.lsn));
    fields.text("end", end.unwrap_or_default());
    fields.optional("lacks", row.lacks);
    fields.optional("silent-ms", row.silent_ms);
    fields.flag("may-be-elected", row.fitness == Fitness::Fit);
    fields.text("fitness", row.fitness.to_string());
    fields
}

/// The controller's stage, as a keyword and a description.
pub(in crate::families) fn describe_stage(stage: Stage, now_ms: u64) -> (&'static str, String) {
    let left = |until_ms: u64| until_ms.saturating_sub(now_ms);
    match stage {
        Stage::Learning => {
            ("learning", "the controller is catching up with the control log".into())
        }
        Stage::Watching => ("watching", String::new()),
        Stage::Manual => {
            ("manual", "the leader is unreachable; waiting for a manual failover".into())
        }
        Stage::Damped { until_ms } => (
            "damped",
            format!(
                "the next failover is delayed by {} ms because of repeated failovers",
                left(until_ms)
            ),
        ),
        Stage::HandingOver { to } => ("handing-over", format!("to node {to}")),
        Stage::Revoking => ("revoking", "the leader's epoch is being revoked".into()),
        Stage::LeaseRuns { until_ms } => {
            ("lease-runs", format!("waiting {} ms for the old lease to expire", left(until_ms)))
        }
        Stage::Electing(lack) => ("electing", lack.to_string()),
        Stage::Granting { to } => ("granting", format!("node {to} is elected")),
    }
}
