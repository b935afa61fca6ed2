//! The parts of the status page for multi-leader and leaderless clusters.

use std::collections::BTreeSet;

use super::model::{Alert, Health, Status};
use crate::member_table::MemberTable;

/// Fewer unused replica ids than this are worth a warning.
const IDS_LOW: u64 = 16;

/// The headline after the health. None if the page is about one single-leader group.
pub(super) fn summary(status: &Status) -> Option<String> {
    let Some(table) = &status.membership else {
        let linked = status.regions.iter().filter(|peer| peer.state == "streaming").count() + 1;
        let all = status.regions.len() + 1;
        return match status.mode.as_str() {
            _ if status.members.len() > 1 => None,
            "leaderless" => {
                Some(format!("{linked} of {all} nodes reachable; leaderless, {}", status.quorums))
            }
            "multi-leader" => Some(format!("{linked} of {all} regions reachable; multi-leader")),
            _ => None,
        };
    };
    let alive = table.nodes.iter().filter(|row| row.gossip == "alive").count();
    let detail = if table.mode == "leaderless" {
        status.quorums.clone()
    } else {
        let names: BTreeSet<&str> = table.nodes.iter().map(|row| row.name.as_str()).collect();
        format!("regions {}", Vec::from_iter(names).join(", "))
    };
    Some(format!("{alive} of {} nodes reachable; {}, {detail}", table.nodes.len(), table.mode))
}

pub(super) fn alerts(table: &MemberTable) -> Vec<Alert> {
    let alert = |health, text: &str, advice: &str| Alert {
        health,
        text: text.into(),
        advice: advice.into(),
    };
    if table.own_state == "removed" {
        let text = "this node was removed from the cluster";
        return vec![alert(Health::Down, text, "stop it, and ask another node for the status")];
    }
    let mut found = Vec::new();
    let mut warn = |text: &str, advice: &str| found.push(alert(Health::Degraded, text, advice));
    if table.raft_leader.is_none() {
        warn(
            "membership is frozen until a majority of the nodes has elected a Raft leader",
            "if the other nodes are lost for good: trefoil cluster remove --recover NAME...",
        );
    }
    for row in table.nodes.iter().filter(|row| row.gossip != "alive") {
        let advice = match table.nodes.iter().filter(|other| other.name == row.name).count() {
            1 => {
                format!("restart it, or if its data is lost: trefoil cluster replace {}", row.name)
            }
            _ => format!("restart it, or in its region: trefoil cluster remove {}", row.address),
        };
        warn(&format!("{} ({}) is {}", row.name, row.address, row.gossip), &advice);
    }
    if let Some(progress) = table.progress() {
        warn(&progress, "");
    }
    if let Some(name) = &table.awaits_replacement {
        let advice = format!("start one with --join, or do without: trefoil cluster remove {name}");
        warn(&format!("{name} was removed and has no replacement yet"), &advice);
    } else if let Some(n) = table.n.filter(|n| *n > table.nodes.len() as u64) {
        let text = format!("keys have {} of {n} replicas", table.nodes.len());
        warn(&text, "start more nodes with --join, or lower n");
    }
    if table.ids_left < IDS_LOW {
        let text = format!("only {} more members can ever join this cluster", table.ids_left);
        warn(&text, "plan to restore a backup into a new cluster");
    }
    found
}
