//! The bounded description of a value: its length, its first elements, and a digest if it is small.

use std::ops::ControlFlow;

use trefoil_commands::types::spec_of;
use trefoil_store::collection::Direction;
use trefoil_store::stream::{Stream, StreamEntry, StreamId};
use trefoil_store::txn::{Kept, Meta, Txn};
use trefoil_store::types::{Elements, Registered};
use trefoil_store::{Key, Kind};
use trefoil_wire::resp::format_double;

use crate::families::debug::digest::Digest;
use crate::families::fields::Fields;

const ELEMENTS_MAX: usize = 20;
/// The most bytes of one name or value.
pub(super) const TEXT_BYTES_MAX: usize = 1_024;
/// A larger value gets no digest, which is computed under the key's lock.
const DIGEST_BYTES_MAX: usize = 256 << 10;
const DIGEST_ELEMENTS_MAX: u64 = 2_000;
/// A larger JSON document gets no preview, because a walk copies each part that it visits.
pub(super) const JSON_BYTES_MAX: usize = 4 << 20;

/// The start of a text, and whether there is more.
pub(super) fn cut(bytes: &[u8]) -> Fields {
    let mut fields = Fields::default();
    fields.text("text", &bytes[..bytes.len().min(TEXT_BYTES_MAX)]);
    fields.flag("cut", bytes.len() > TEXT_BYTES_MAX);
    fields
}

/// The first elements of a value.
#[derive(Default)]
struct Preview(Vec<Fields>);

impl Preview {
    fn add(&mut self, name: Option<&[u8]>, value: &[u8]) -> ControlFlow<()> {
        if self.0.len() == ELEMENTS_MAX {
            return ControlFlow::Break(());
        }
        let mut fields = Fields::default();
        fields.map("name", name.map(cut));
        fields.map("value", Some(cut(value)));
        self.0.push(fields);
        ControlFlow::Continue(())
    }

    fn add_collection(&mut self, txn: &Txn<'_>, kept: &Kept) {
        if let Some(list) = kept.list(txn) {
            list.walk(Direction::Forward, 0, |value| self.add(None, value));
        } else if let Some(sorted) = kept.sorted(txn) {
            sorted.walk(Direction::Forward, 0, |ranked| {
                let mut score = Vec::new();
                format_double(ranked.score.value(), &mut score);
                self.add(Some(ranked.member), &score)
            });
        } else if let Some(table) = kept.table(txn) {
            // Unlike a walk, a scan is bounded even if most fields have expired.
            table.scan(0, ELEMENTS_MAX as u64, |field| {
                _ = match kept.kind() {
                    Kind::Set => self.add(None, field.name),
                    _ => self.add(Some(field.name), field.value),
                };
            });
        }
    }

    fn add_stream(&mut self, stream: &Stream) {
        for entry in stream.ascending(StreamId::MIN).take(ELEMENTS_MAX) {
            _ = self
                .add(Some(entry.id().to_string().as_bytes()), &entry_text(entry, TEXT_BYTES_MAX));
        }
    }

    /// A small document is one text. A large one is listed in the parts in which it is stored.
    fn add_json(&mut self, json: &dyn Elements, is_small: bool) {
        if is_small {
            return spec_of(Registered::Json).digest(json, &mut |text| _ = self.add(None, text));
        }
        let mut steps = 0;
        json.walk(0, &mut |name, value| {
            steps += 1;
            match Registered::Json.display(name, value) {
                Some(text) => self.add(Some(&Registered::Json.label(name)), &text),
                None if steps < DIGEST_ELEMENTS_MAX => ControlFlow::Continue(()),
                None => ControlFlow::Break(()),
            }
        });
    }
}

/// An entry's fields and values, up to just beyond `bytes_max`.
pub(super) fn entry_text(entry: StreamEntry<'_>, bytes_max: usize) -> Vec<u8> {
    let mut text = Vec::new();
    for (name, value) in entry.fields().take(bytes_max) {
        let separator = if text.is_empty() { &b""[..] } else { b", " };
        for part in [separator, name, b"=", &value.to_bytes()] {
            let room = bytes_max + 1 - text.len();
            text.extend_from_slice(&part[..part.len().min(room)]);
        }
    }
    text
}

/// Adds the fields of a key that exists.
pub(super) fn describe(txn: &mut Txn<'_>, key: &Key<'_>, meta: Meta, fields: &mut Fields) {
    let (mut preview, kept) = (Preview::default(), txn.peek_collection(key));
    let is_small = meta.memory <= DIGEST_BYTES_MAX
        && kept.as_ref().is_none_or(|kept| kept.len() <= DIGEST_ELEMENTS_MAX);
    let length = match (meta.kind, &kept) {
        (Kind::STREAM, _) => txn.peek_stream(key).ok().flatten().map(|stream| {
            preview.add_stream(stream);
            stream.len()
        }),
        (Kind::Other(Registered::Json), Some(kept)) if meta.memory <= JSON_BYTES_MAX => {
            kept.other().into_iter().for_each(|json| preview.add_json(json, is_small));
            None
        }
        // The text of a document would have to be built from all its updates.
        (Kind::Other(_), _) => None,
        (_, Some(kept)) => {
            preview.add_collection(txn, kept);
            Some(kept.len())
        }
        (_, None) => txn.peek_string(key).ok().flatten().map(|string| {
            _ = preview.add(None, string.bytes());
            string.bytes().len() as u64
        }),
    };
    fields.text("type", meta.kind.name());
    fields.optional("length", length);
    fields.optional("deadline-ms", meta.deadline);
    if is_small {
        fields.text("digest", Digest::of_locked(txn, key).to_string());
    }
    fields.maps("preview", preview.0);
}
