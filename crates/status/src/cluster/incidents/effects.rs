//! What an alert means for applications.

use trefoil_replica::health::Cause;

use super::Part;
use crate::cluster::alerts::Kind;
use crate::cluster::{Alert, Health, Status};

/// `None` if applications notice nothing, or another alert of the incident says it.
pub(super) fn of(status: &Status, alert: &Alert) -> Option<String> {
    let place = match (status.display_name(&alert.group), status.mode.as_str()) {
        ("", _) => String::new(),
        (name, "leaderless") => format!(" on {name}"),
        (name, _) => format!(" in {name}"),
    };
    if let Some(cause) = alert.known_cause()
        && let Some(effect) = of_cause(cause, &place)
    {
        return Some(effect);
    }
    let mut with_data = status.nodes.iter().filter(|node| node.has_data());
    Some(match alert.kind {
        _ if alert.health == Health::Healthy => return None,
        Kind::NoLeader => format!("no reachable node takes writes{place}"),
        Kind::WritesRefused => format!("writes fail{place}"),
        Kind::Clock if alert.health == Health::Down => format!("writes fail{place}"),
        Kind::ControlPlane
            if alert.health == Health::Down && !status.local.control.voters.is_empty() =>
        {
            "no leader can be elected".into()
        }
        Kind::DegradedAcks => format!("new writes have too few copies{place}"),
        Kind::HomeUnreachable
        | Kind::HomeOverlap
        | Kind::HomeStuck
        | Kind::ChangesSlotStalled
        | Kind::Rebalance => alert.text.clone(),
        Kind::LinkDown if status.mode == "multi-leader" => {
            "the regions do not see all of each other's writes".into()
        }
        Kind::Evacuated => "load balancers and proxies with a fallback avoid it".into(),
        Kind::Backup => "a restore may lack the latest writes".into(),
        Kind::Diverged => "these writes are missing from the data".into(),
        Kind::ChangesSlotLost => "its consumer gets no more changes".into(),
        _ if matches!(alert.part, Part::Unreachable | Part::CutOff)
            && with_data.any(|node| alert.nodes.contains(&node.node)) =>
        {
            "clients that are connected there must use another node".into()
        }
        _ if alert.known_cause().is_some_and(Cause::is_unready) && alert.part != Part::Symptom => {
            "load balancers send no clients there".into()
        }
        // The grouping is an inference, so it must not hide a problem that a node has reported.
        _ if alert.cause.is_some() || alert.kind == Kind::Lag => alert.text.clone(),
        _ => return None,
    })
}

fn of_cause(cause: Cause, place: &str) -> Option<String> {
    Some(match cause {
        Cause::OutOfMemory => format!("writes get OOM{place}; reads and deletes work"),
        Cause::MemoryLow | Cause::MetadataRetained | Cause::DiskLow => {
            "writes can fail once it is full".into()
        }
        Cause::TooFewFollowers => format!("writes fail{place}"),
        Cause::NoQuorum => format!("commands get NOQUORUM{place}"),
        Cause::AcksOverdue => format!("writes wait{place}, and can end in UNKNOWN"),
        Cause::DiskStalled | Cause::ThreadStalled => "commands on that node can hang".into(),
        Cause::ClientsRefused => "clients cannot open more connections to that node".into(),
        Cause::Migrated => "commands get MIGRATED".into(),
        Cause::ScriptBusy => "other commands wait or get BUSY".into(),
        _ => return None,
    })
}
