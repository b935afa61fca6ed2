//! HINTS: the state of hinted handoff to unavailable replicas.

use trefoil_commands::{Command, Flags, Group, Spec};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::merging::leaderless::Hint;

use crate::families::fields::{Fields, write_all};

/// The commands that this module adds to the command table.
pub(crate) const COMMANDS: &[Command<NodeHandler>] = &[Command::new(
    Spec {
        name: "hints",
        arity: 1,
        flags: Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE),
        group: Group::Server,
        since: "7.2.0",
        summary: "Lists the hinted handoff data held for unreachable replicas.",
        complexity: "O(N) where N is the number of shards",
        ..Spec::BASE
    },
    hints,
)];

fn hints(call: &mut NodeCall<'_>) -> Result<Flow, trefoil_commands::CommandError> {
    let rows = rows(&call.worker.node);
    write_all(&mut call.reply(), &rows);
    Ok(Flow::Continue)
}

/// The reply of HINTS.
pub(crate) fn rows(node: &Node) -> Vec<Fields> {
    let merging = &node.replica.merging;
    let row = |hint: Hint| {
        let Hint { partition, replicas, records, bytes } = hint;
        let name = |region| merging.map().name(region).to_owned();
        let mut fields = Fields::default();
        fields.number("shard", partition.0.into());
        fields.list("replicas", replicas.into_iter().map(name).collect());
        fields.number("records", records);
        fields.number("bytes", bytes);
        fields
    };
    merging.hints(&node.replica).into_iter().map(row).collect()
}
