//! REPLICATION VERIFY: compares this replica's data with the others'.

use std::sync::Arc;

use trefoil_clock::RegionId;
use trefoil_commands::{Command, CommandError, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::regions::Verified;

use super::ABOUT;
use crate::families::fields::{Fields, write_all};

pub(super) const VERIFY: Command<NodeHandler> = Command::new(
    Spec {
        name: "verify",
        flags: super::REVEALS,
        arity: 2,
        summary: "Compares this region's data with the other regions without pausing writes.",
        complexity: "O(N) where N is the number of keys",
        ..ABOUT
    },
    verify,
);

fn verify(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    let regions = node.regions.as_ref().ok_or(CommandError::Other(
        "ERR VERIFY needs multi-leader or leaderless mode; compare single-leader nodes with \
         `DEBUG DIGEST`",
    ))?;
    if !node.replication.is_leading() {
        return Err(CommandError::Other("READONLY run VERIFY on this region's leader"));
    }
    call.worker.expect_change();
    let Some(rows) = regions.verify(&node, call.worker.writer.now_ms) else {
        return Ok(Flow::Retry);
    };
    let row = |(region, verified): (RegionId, Verified)| {
        let Verified { same, busy, differs } = verified;
        let state = match &differs {
            _ if !regions.link(region).is_up => "down",
            Some(_) => "differs",
            None if busy > 0 => "busy",
            None => "same",
        };
        let mut fields = Fields::default();
        fields.text("region", regions.map().name(region));
        fields.text("state", state);
        fields.number("same-stripes", same);
        fields.number("busy-stripes", busy);
        if let Some((table, key)) = differs {
            fields.number("db", node.keyspace.db_of(table).into());
            fields.text("key", key);
        }
        fields
    };
    let rows: Vec<Fields> = rows.into_iter().map(row).collect();
    write_all(&mut call.reply(), &rows);
    Ok(Flow::Continue)
}
