//! INSPECT CONFLICTS: the conflict log in pages, in an order that is the same on all nodes.

use std::cmp::Reverse;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::auth::require_call;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_status::conflicts::{PAGE_ROWS, Position};
use trefoil_store::crdt::Conflict;

use super::{INVALID_CURSOR, SUBCOMMAND};
use crate::families::fields::write_all;
use crate::families::merging::conflict::outline;

pub(super) const CONFLICTS: Command<NodeHandler> = Command::new(
    Spec {
        name: "conflicts",
        arity: 3,
        summary: "Returns a page of this node's conflict log, for the web console.",
        complexity: "O(N) where N is the number of entries in the log",
        args: &[Arg::required("cursor", ArgKind::String)],
        ..SUBCOMMAND
    },
    conflicts,
);

fn conflicts(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    // The status has the newest of the same rows.
    require_call(call, &[b"replication", b"status"])?;
    let cursor = str::from_utf8(call.args.get(2)).ok().and_then(Position::parse);
    let (from, node) = (cursor.ok_or(INVALID_CURSOR)?, Arc::clone(&call.worker.node));
    let (keyspace, reader) = (&node.replica.keyspace, call.session.login.reader());
    let is_visible = |it: &&Conflict| reader.sees_key(keyspace.db_of(it.table), &it.key);
    let found = keyspace.conflicts().map(|log| page(log.newest().filter(is_visible), from));
    let row = |(position, conflict): &(Position, Conflict)| {
        let mut fields = outline(&node, conflict);
        fields.text("position", position.to_string());
        fields
    };
    write_all(&mut call.reply(), &Vec::from_iter(found.iter().flatten().map(row)));
    Ok(Flow::Continue)
}

/// The entries from a position on. The one after the page shows where the next page starts.
fn page<'l>(log: impl Iterator<Item = &'l Conflict>, from: Position) -> Vec<(Position, Conflict)> {
    let time = |it: &Conflict| Reverse(it.kept.dot.stamp.millis());
    let mut older = Vec::from_iter(log.filter(|it| time(it) >= from.at_ms));
    older.sort_by_key(|it| time(it));
    let with_positions = |simultaneous: &[&'l Conflict]| {
        let mut rows = Vec::from_iter(simultaneous.iter().rev().map(|it| (pair_of(it), *it)));
        rows.sort_by_key(|(pair, _)| *pair);
        let ranked = rows.chunk_by(|a, b| a.0 == b.0).flat_map(|same| same.iter().zip(0..));
        Vec::from_iter(
            ranked.map(|(&(pair, it), rank)| (Position { at_ms: time(it), pair, rank }, it)),
        )
    };
    let rows = older.chunk_by(|a, b| time(a) == time(b)).flat_map(with_positions);
    let rows = rows.filter(|(position, _)| *position >= from).take(PAGE_ROWS + 1);
    rows.map(|(position, it)| (position, it.without_values())).collect()
}

/// Identifies the two writes to a key. It covers no field or value, which the reader may not see.
fn pair_of(conflict: &Conflict) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&conflict.key, conflict.kind(), conflict.kept.dot, conflict.lost.dot).hash(&mut hasher);
    hasher.finish()
}
