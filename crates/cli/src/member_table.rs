//! Shows and changes the live membership of a multi-leader or leaderless cluster.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection};
use crate::names::short;
use crate::paint::{Look, Tone, usual};
use crate::print;
use crate::record::Record;
use crate::target::Target;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The reply of MEMBER LIST.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct MemberTable {
    pub(crate) cluster: String,
    pub(crate) mode: String,
    pub(crate) own_state: String,
    pub(crate) raft_leader: Option<String>,
    pub(crate) n: Option<u64>,
    pub(crate) ids_left: u64,
    pub(crate) change: Option<String>,
    pub(crate) awaits_replacement: Option<String>,
    pub(crate) nodes: Vec<Row>,
}

/// One node, with the member that it belongs to.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Row {
    pub(crate) name: String,
    id: u64,
    pub(crate) state: String,
    pub(crate) node: String,
    pub(crate) address: String,
    peers: String,
    pub(crate) gossip: String,
    voter: bool,
    shards: Option<u64>,
    shards_assigned: Option<u64>,
}

impl MemberTable {
    pub(crate) fn new(reply: &Value) -> MemberTable {
        let row = |row: Record<'_>| Row {
            name: row.text("name"),
            id: row.number("id").unwrap_or(0),
            state: row.text("state"),
            node: row.text("node"),
            address: row.text("address"),
            peers: row.text("peers"),
            gossip: row.text("gossip"),
            voter: row.flag("voter"),
            shards: row.number("shards"),
            shards_assigned: row.number("shards-assigned"),
        };
        let table = Record::new(reply);
        MemberTable {
            cluster: table.text("cluster"),
            mode: table.text("mode"),
            own_state: table.text("own-state"),
            raft_leader: table.said("raft-leader"),
            n: table.number("n"),
            ids_left: table.number("ids-left").unwrap_or(0),
            change: table.said("change"),
            awaits_replacement: table.said("awaits-replacement"),
            nodes: table.records("nodes").into_iter().map(row).collect(),
        }
    }

    /// Returns None if the cluster has no live membership.
    pub(crate) fn fetch(
        connection: &mut Connection,
        target: &Target,
    ) -> Result<Option<MemberTable>> {
        match connection.ask(&["MEMBER", "LIST"]) {
            Ok(reply) => Ok(Some(MemberTable::new(&reply))),
            Err(AskError::Refused(_)) => Ok(None),
            Err(error) => Err(target.explain(error)),
        }
    }

    pub(crate) fn render(&self, look: Look) -> String {
        let row = |row: &Row| {
            let shards = match row.shards.zip(row.shards_assigned) {
                None => "all".to_owned(),
                Some((now, assigned)) if now == assigned => now.to_string(),
                Some((now, assigned)) => format!("{now} -> {assigned}"),
            };
            [
                usual(&row.name),
                usual(row.id.to_string()),
                (if row.state == "active" { Tone::Good } else { Tone::Warning }, row.state.clone()),
                usual(short(&row.node)),
                usual(&row.address),
                usual(&row.peers),
                (if row.gossip == "alive" { Tone::Good } else { Tone::Bad }, row.gossip.clone()),
                usual(shards),
            ]
        };
        let rows: Vec<_> = self.nodes.iter().map(row).collect();
        look.table(["name", "id", "state", "node", "clients", "peers", "gossip", "shards"], &rows)
    }

    /// Describes the change in progress, with the shards left to copy and the nodes that block it.
    pub(crate) fn progress(&self) -> Option<String> {
        let mut text = self.change.clone()?;
        let missing = |row: &Row| row.shards_assigned?.checked_sub(row.shards?);
        match self.nodes.iter().filter_map(missing).sum::<u64>() {
            0 => {}
            count => text.push_str(&format!("; shards left to copy: {count}")),
        }
        for row in self.nodes.iter().filter(|row| row.gossip == "down" && row.state != "joining") {
            text.push_str(&format!("; {} ({}) is down", row.name, row.address));
        }
        Some(text)
    }
}

/// Prints the progress of the current change until it is complete, and returns the final table.
pub(crate) fn follow(connection: &mut Connection, target: &Target) -> Result<Option<MemberTable>> {
    let mut shown = String::new();
    loop {
        let table = MemberTable::fetch(connection, target)?;
        // A removed node receives no further tables.
        let running = table.as_ref().filter(|table| table.own_state != "removed");
        let Some(progress) = running.and_then(MemberTable::progress) else { return Ok(table) };
        if progress != shown {
            print(&format!("{}\n", Look::of_stdout().paint(Tone::Faint, &progress)))?;
            shown = progress;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
