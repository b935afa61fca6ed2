//! INSPECT KEY: where a key belongs, and this node's copy of it.

use std::sync::Arc;

use trefoil_clock::Dot;
use trefoil_commands::{Command, CommandError, Spec};
use trefoil_node::auth::{check_call, require_call};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_status::key::Contrast;
use trefoil_store::Kind;
use trefoil_store::crdt::TypedValue;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;
use trefoil_store::txn::SiblingGroup;
use trefoil_store::types::Registered;

use super::preview::{self, TEXT_BYTES_MAX, cut};
use super::{DB, KEY_NAME, SUBCOMMAND, database};
use crate::families::fields::Fields;

/// The most fields or elements whose siblings are listed.
const GROUPS_MAX: usize = 20;
/// The most fields or elements that are searched for siblings, under the key's lock.
const PLACES_MAX: usize = 10_000;

pub(super) const KEY: Command<NodeHandler> = Command::new(
    Spec {
        name: "key",
        arity: 4,
        summary: "Describes this node's copy of a key, for `trefoil key`.",
        args: &[DB, KEY_NAME],
        ..SUBCOMMAND
    },
    key,
);

fn key(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (node, name) = (Arc::clone(&call.worker.node), call.args.get(3));
    require_call(call, &[b"type", name])?;
    require_call(call, &[b"pttl", name])?;
    let (db, key) = (database(call)?, node.replica.keyspace.key(name));
    let mut fields = location(&node, db, name);
    let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
    let mut txn = reader.key(db, &key);
    let meta = txn.peek(&key);
    if let Some(meta) = meta {
        preview::describe(&mut txn, &key, meta, &mut fields);
    }
    let (mut groups, has_more) =
        txn.peek_siblings(&key, (PLACES_MAX, GROUPS_MAX), |it| group(&node, it));
    let mut types = txn.peek_types(&key, TEXT_BYTES_MAX);
    txn.commit();
    // The type is known only now. A denial discards all that was read.
    if let Some(meta) = meta {
        require_call(call, &read_command(meta.kind, name))?;
        if check_call(call, &[b"memory", b"usage", name]).is_ok() {
            fields.number("memory", meta.memory as u64);
        }
    }
    let mut permission = check_call(call, &[b"conflict", b"siblings", name]);
    for value in &types {
        permission = permission.and_then(|()| check_call(call, &read_command(value.kind(), name)));
    }
    if !types.is_empty() {
        types.sort_by_key(|it| (meta.is_some_and(|meta| meta.kind == it.kind()), it.dot));
        groups.insert(0, type_group(&node, &types));
    }
    match permission {
        Ok(()) if has_more || !groups.is_empty() => {
            fields.flag("more-siblings", has_more);
            fields.maps("siblings", groups);
        }
        Err(denial) if !groups.is_empty() => fields.text("siblings-denied", &*denial.text()),
        _ => {}
    }
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}

/// The command that returns a whole value of this type.
pub(super) fn read_command(kind: Kind, key: &[u8]) -> Vec<&[u8]> {
    let words: &[&[u8]] = match kind {
        Kind::String => &[b"get", key],
        Kind::List => &[b"lrange", key, b"0", b"-1"],
        Kind::Set => &[b"smembers", key],
        Kind::SortedSet => &[b"zrange", key, b"0", b"-1"],
        Kind::Hash => &[b"hgetall", key],
        Kind::Other(Registered::Stream) => &[b"xrange", key, b"-", b"+"],
        Kind::Other(Registered::Json) => &[b"json.get", key],
        Kind::Other(Registered::Document) => &[b"doc.get", key],
    };
    words.to_vec()
}

fn location(node: &Node, db: u8, key: &[u8]) -> Fields {
    let (mut fields, slot) = (Fields::default(), slot_of(key));
    fields.number("slot", slot.into());
    let partition = node.topology().has_partitions().then(|| shard_of_slot(slot).0.into());
    fields.optional("partition", partition);
    let homes = node.replica.home_table();
    let home = homes.as_ref().and_then(|table| Some(table.name(table.lookup(db, key).home?)));
    fields.text("home", home.map(|name| name.as_bytes()).unwrap_or_default());
    fields
}

fn group(node: &Node, group: &SiblingGroup<'_>) -> Fields {
    let values = || group.writes.iter().map(|(_, value)| &**value);
    let sibling = |(value, (dot, _)): (&[u8], &(Dot, _))| {
        let mut fields = origin(node, *dot);
        fields.map("value", Some(cut(value)));
        fields.number("length", value.len() as u64);
        fields.map("contrast", Some(contrast(Contrast::of(value, values()))));
        fields
    };
    let mut fields = Fields::default();
    fields.text("type", group.kind.map(Kind::name).unwrap_or_default());
    fields.map("name", Some(cut(&group.name)));
    fields.maps("values", values().zip(&group.writes).map(sibling).collect());
    fields
}

/// A type conflict, as a group without a type whose siblings each have one.
fn type_group(node: &Node, types: &[TypedValue]) -> Fields {
    let sibling = |typed: &TypedValue| {
        let (mut fields, mut value) = (origin(node, typed.dot), Fields::default());
        value.text("text", &*typed.text);
        value.flag("cut", typed.is_cut);
        fields.text("type", typed.type_name());
        fields.map("value", Some(value));
        fields
    };
    let mut fields = Fields::default();
    fields.maps("values", types.iter().map(sibling).collect());
    fields
}

fn origin(node: &Node, dot: Dot) -> Fields {
    let mut fields = Fields::default();
    // A delete that hides an edit of a JSON document may leave no dot.
    if dot != Dot::STABLE {
        fields.text("region", node.replica.members().name(dot.origin.region()));
        fields.number("at-ms", dot.stamp.millis());
    }
    fields
}

fn contrast(Contrast { offset, before, text, after, cut_before, cut }: Contrast) -> Fields {
    let mut fields = Fields::default();
    fields.number("offset", offset);
    fields.text("before", before);
    fields.text("text", text);
    fields.text("after", after);
    fields.flag("cut-before", cut_before);
    fields.flag("cut", cut);
    fields
}
