//! Streams as a registered data type.

use trefoil_store::Key;
use trefoil_store::record::Edits;
use trefoil_store::stream::{Activity, Stream, StreamId};
use trefoil_store::txn::{Kept, Txn, WrongType};
use trefoil_store::types::{ElementEdit, Elements};

use super::{describe, feed, rdb, read, replicate, sample};
use crate::call::DataHandler;
use crate::feed::{Described, Feed, OperationsPart};
use crate::rdb_format::form;
use crate::rdb_format::input::Input;
use crate::spec::Command;
use crate::types::{Blocking, Draw, Quoting, RdbVersion, RedisCommands, TypeSpec};

pub(in crate::types) struct StreamSpec;

fn stream_of(value: &dyn Elements) -> &Stream {
    value.downcast().expect("the registry passes a stream")
}

impl TypeSpec for StreamSpec {
    fn commands(&self) -> &'static [&'static Command<DataHandler>] {
        super::COMMANDS
    }

    fn sample(&self, key: &str, word: &str, draw: Draw<'_>) -> String {
        sample::sample(key, word, draw)
    }

    fn encoding(&self) -> &'static str {
        "stream"
    }

    fn blocking(&self) -> Option<Blocking> {
        Some(Blocking {
            timeout_at: read::stream_read_timeout_at,
            starts_at: read::id_range,
            pin: read::pin_stream_read,
            is_ready: read::is_stream_read_ready,
            due_ms: read::stream_read_due_ms,
        })
    }

    fn digest(&self, value: &dyn Elements, mix: &mut dyn FnMut(&[u8])) {
        for entry in stream_of(value).ascending(StreamId::MIN) {
            mix(format!("{}.{}", entry.id().ms, entry.id().seq).as_bytes());
            for (name, value) in entry.fields() {
                mix(name);
                mix(&value.to_bytes());
            }
        }
    }

    /// Leaves out `entries-read`, which a single leader stores and the other modes compute.
    fn digest_migrated(&self, value: &dyn Elements, mix: &mut dyn FnMut(&[u8])) {
        let (stream, counters) = (stream_of(value), stream_of(value).counters());
        let numbers = |a: u64, b: u64| [a, b].map(u64::to_le_bytes);
        mix(&counters.last_id.to_bytes());
        mix(&counters.max_deleted_id.to_bytes());
        mix(numbers(counters.added, stream.len()).as_flattened());
        for entry in stream.ascending(StreamId::MIN) {
            mix(&entry.id().to_bytes());
            mix(&(entry.fields().len() as u64).to_le_bytes());
            for (name, value) in entry.fields() {
                mix(name);
                mix(&value.to_bytes());
            }
        }
        for (name, group) in stream.groups() {
            mix(name);
            mix(&stream.portable_position(group).last_id.to_bytes());
            mix(numbers(group.consumers().len() as u64, group.pending_len()).as_flattened());
            for (name, consumer) in group.consumers() {
                let Activity { seen_ms, active_ms } = consumer.activity();
                mix(name);
                mix(numbers(seen_ms, active_ms.unwrap_or(u64::MAX)).as_flattened());
            }
            for pending in group.pending_from(StreamId::MIN) {
                mix(&pending.id.to_bytes());
                mix(pending.consumer);
                mix(numbers(pending.delivered_ms, pending.deliveries).as_flattened());
            }
        }
    }

    fn restore(
        &self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        value: &dyn Elements,
    ) -> Result<(), WrongType> {
        txn.edit_stream(key).map(|mut editor| editor.restore(stream_of(value)))
    }

    fn depends_on_mode(&self) -> bool {
        true
    }

    fn claims_rdb(&self, form: u8, _: &Input<'_>) -> bool {
        use form::{STREAM, STREAM_ACTIVE, STREAM_COUNTED, STREAM_PRODUCERS, STREAM_RELEASED};
        [STREAM, STREAM_COUNTED, STREAM_ACTIVE, STREAM_PRODUCERS, STREAM_RELEASED].contains(&form)
    }

    fn read_rdb(&self, form: u8, input: &mut Input<'_>) -> Option<Box<dyn Elements>> {
        Some(Box::new(rdb::read(form, input)?))
    }

    fn write_rdb(&self, value: &dyn Elements, oldest: RdbVersion, out: &mut Vec<u8>) -> bool {
        let form = match oldest {
            RdbVersion::Redis7_0 => form::STREAM_COUNTED,
            RdbVersion::Redis7_2 => form::STREAM_ACTIVE,
        };
        rdb::write(out, stream_of(value), form);
        true
    }

    fn replicate(&self, key: &[u8], edits: Edits<'_>, out: RedisCommands<'_>) {
        replicate::edits(out, key, edits);
    }

    fn feed_value(&self, value: &dyn Elements, out: &mut Feed<'_>) {
        feed::value(stream_of(value), out);
    }

    fn feed_parts(&self, value: &Kept, event_bytes: usize) -> Option<Vec<OperationsPart>> {
        Some(feed::parts(value, event_bytes))
    }

    fn feed_edits(&self, edits: Edits<'_>, _: bool, out: &mut Feed<'_>) -> Described {
        feed::edits(edits, out);
        Described::Fully
    }

    fn add_command(&self) -> &'static str {
        "XADD"
    }

    fn describe(&self, key: &str, edit: ElementEdit<'_>, quoting: Quoting) -> Option<String> {
        describe::edit(key, edit, quoting)
    }
}
