//! INSPECT VALUE: a value in pages, so that a tool can find where two copies differ.

use std::ops::ControlFlow;
use std::sync::Arc;

use trefoil_commands::types::spec_of;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::auth::require_call;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::collection::Direction;
use trefoil_store::stream::{Stream, StreamId};
use trefoil_store::txn::{Kept, Meta, Txn};
use trefoil_store::types::Registered;
use trefoil_store::{Key, Kind};
use trefoil_wire::resp::format_double;

use super::key::read_command;
use super::preview::{JSON_BYTES_MAX, entry_text};
use super::{DB, INVALID_CURSOR, KEY_NAME, SUBCOMMAND, database};
use crate::families::fields::Fields;

/// A page ends once it has this many elements or bytes.
const PAGE_ELEMENTS: usize = 5_000;
const PAGE_BYTES: usize = 1 << 20;
/// An element's name and value are each cut here, alike on every node.
const ELEMENT_BYTES_MAX: usize = 256 << 10;

pub(super) const VALUE: Command<NodeHandler> = Command::new(
    Spec {
        name: "value",
        arity: 5,
        summary: "Returns a part of this node's copy of a value, for `trefoil key`.",
        args: &[DB, KEY_NAME, Arg::required("cursor", ArgKind::Integer)],
        ..SUBCOMMAND
    },
    value,
);

fn value(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (node, name) = (Arc::clone(&call.worker.node), call.args.get(3));
    require_call(call, &[b"type", name])?;
    let (db, key) = (database(call)?, node.replica.keyspace.key(name));
    let cursor = str::from_utf8(call.args.get(4)).ok().and_then(|it| it.parse().ok());
    let (cursor, mut page) = (cursor.ok_or(INVALID_CURSOR)?, Page::default());
    let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
    let mut txn = reader.key(db, &key);
    let meta = txn.peek(&key);
    let next = meta.and_then(|meta| page.fill(&mut txn, &key, meta, cursor));
    txn.commit();
    let mut fields = Fields::default();
    // The type is known only now. A denial discards all that was read.
    if let Some(meta) = meta {
        require_call(call, &read_command(meta.kind, name))?;
        fields.text("type", meta.kind.name());
    }
    fields.text("cursor", next.map(|it| it.to_string()).unwrap_or_default());
    fields.flag("cut", page.is_cut);
    fields.maps("elements", page.elements);
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}

#[derive(Default)]
struct Page {
    elements: Vec<Fields>,
    bytes: usize,
    /// Something is left out that no later page has.
    is_cut: bool,
}

impl Page {
    /// Reads from `cursor` on, and returns the next cursor if there is more. A cursor is a byte
    /// offset, a rank, a stream id, or the cursor of HSCAN.
    fn fill(&mut self, txn: &mut Txn<'_>, key: &Key<'_>, meta: Meta, cursor: u128) -> Option<u128> {
        let from = u64::try_from(cursor).unwrap_or(u64::MAX);
        let next = match (meta.kind, txn.peek_collection(key)) {
            (Kind::STREAM, _) => return self.add_stream(txn.peek_stream(key).ok()??, cursor),
            (Kind::Other(Registered::Json), Some(kept)) if meta.memory <= JSON_BYTES_MAX => {
                let mut text = Vec::new();
                spec_of(Registered::Json).digest(kept.other()?, &mut |part| text.extend(part));
                self.add_text(&text, from)
            }
            (Kind::Other(_), _) => {
                self.is_cut = true;
                None
            }
            (_, Some(kept)) => self.add_collection(txn, &kept, from),
            (_, None) => self.add_text(txn.peek_string(key).ok()??.bytes(), from),
        };
        next.map(u128::from)
    }

    fn is_full(&self) -> bool {
        self.elements.len() >= PAGE_ELEMENTS || self.bytes >= PAGE_BYTES
    }

    fn add(&mut self, name: &[u8], value: &[u8]) -> ControlFlow<()> {
        let mut fields = Fields::default();
        for (field, bytes) in [("name", name), ("value", value)] {
            let kept = &bytes[..bytes.len().min(ELEMENT_BYTES_MAX)];
            self.is_cut |= kept.len() < bytes.len();
            self.bytes += kept.len();
            fields.text(field, kept);
        }
        self.elements.push(fields);
        if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn add_text(&mut self, text: &[u8], from: u64) -> Option<u64> {
        let rest = text.get(usize::try_from(from).ok()?..)?;
        _ = rest.chunks(ELEMENT_BYTES_MAX).try_for_each(|chunk| self.add(b"", chunk));
        (self.bytes < rest.len()).then(|| from + self.bytes as u64)
    }

    fn add_stream(&mut self, stream: &Stream, cursor: u128) -> Option<u128> {
        for entry in stream.ascending(StreamId::from_bytes(cursor.to_be_bytes())) {
            if self.is_full() {
                return Some(u128::from_be_bytes(entry.id().to_bytes()));
            }
            _ = self.add(entry.id().to_string().as_bytes(), &entry_text(entry, ELEMENT_BYTES_MAX));
        }
        None
    }

    fn add_collection(&mut self, txn: &Txn<'_>, kept: &Kept, from: u64) -> Option<u64> {
        if let Some(list) = kept.list(txn) {
            list.walk(Direction::Forward, from.min(kept.len()), |value| self.add(b"", value));
        } else if let Some(sorted) = kept.sorted(txn) {
            sorted.walk(Direction::Forward, from.min(kept.len()), |ranked| {
                let mut score = Vec::new();
                format_double(ranked.score.value(), &mut score);
                self.add(ranked.member, &score)
            });
        } else {
            let (table, mut cursor) = (kept.table(txn)?, from);
            // The steps are counted, because expired fields add nothing to the page.
            for _ in 0..PAGE_ELEMENTS {
                cursor = table.scan(cursor, 1, |field| _ = self.add(field.name, field.value));
                if cursor == 0 || self.is_full() {
                    break;
                }
            }
            return (cursor != 0).then_some(cursor);
        }
        Some(from.saturating_add(self.elements.len() as u64)).filter(|next| *next < kept.len())
    }
}
