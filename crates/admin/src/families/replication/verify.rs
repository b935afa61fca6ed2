//! REPLICATION VERIFY: compares this replica's data with the others'.

use trefoil_clock::RegionId;
use trefoil_commands::{Command, CommandError, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::merging::state::Verified;

use super::ABOUT;
use crate::families::fields::Fields;

pub(super) const VERIFY: Command<NodeHandler> = Command::new(
    Spec {
        name: "verify",
        flags: super::REVEALS,
        arity: 2,
        summary: "Compares a leader's data with its followers and the other regions, during writes.",
        complexity: "O(N) where N is the number of keys",
        ..ABOUT
    },
    verify,
);

fn verify(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    super::followers::compare(call, member_rows)
}

/// One row for each other region or leaderless node, once they are compared.
fn member_rows(call: &NodeCall<'_>) -> Option<Vec<Fields>> {
    let node = &call.worker.node;
    if !node.topology().merges() {
        return Some(Vec::new());
    }
    let merging = &node.replica.merging;
    let rows = merging.verify(&node.replica, call.worker.now_ms())?;
    let row = |(region, verified): (RegionId, Verified)| {
        let Verified { same, busy, differs } = verified;
        let state = match &differs {
            _ if !merging.link(region).is_up => "down",
            Some(_) => "differs",
            None if busy > 0 => "busy",
            None => "same",
        };
        let mut fields = Fields::default();
        fields.text("region", merging.map().name(region));
        fields.text("state", state);
        fields.number("same-stripes", same);
        fields.number("busy-stripes", busy);
        if let Some((table, key)) = differs {
            fields.number("db", node.replica.keyspace.db_of(table).into());
            fields.text("key", key);
        }
        fields
    };
    Some(rows.into_iter().map(row).collect())
}
