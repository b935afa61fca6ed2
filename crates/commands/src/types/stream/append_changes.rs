//! CHANGES.APPEND: adds the events of a changes slot to its stream, and moves the slot's checkpoint
//! in the same record (docs/formats/changes.md).

use trefoil_store::internal_keys::is_checkpoint_key;
use trefoil_store::stream::StreamId;
use trefoil_store::txn::Deadline;
use trefoil_wire::Args;

use super::add::EXHAUSTED;
use super::{KEY, about, ids, reply};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::STORES;
use crate::numbers::parse_u64;
use crate::properties::{AclExemption, Conditional, Traits};
use crate::spec::{Access, Arg, ArgKind, Command, Events, Flags, KeySpec, Spec};

/// A checkpoint begins with a version of this many bytes.
const VERSION_LEN: usize = 8;
const ENTRIES_AT: usize = 6;

pub(super) const APPEND: Command<DataHandler> = Command::new(
    Spec {
        name: "changes.append",
        events: Some(|_| Events::removing("xtrim")),
        arity: -(ENTRIES_AT as i16),
        flags: STORES.with(Flags::NOSCRIPT).with(Flags::NO_MULTI).with(Flags::DANGEROUS),
        summary: "Internal: appends the events of a changes slot to its stream.",
        complexity: "O(N) in the number of fields",
        since: "7.2.0",
        args: &[
            KEY,
            Arg::required("checkpoint-key", ArgKind::Key(1)),
            Arg::required("expected-version", ArgKind::String),
            Arg::required("checkpoint", ArgKind::String),
            Arg::required("maxlen", ArgKind::Integer),
            Arg { optional: true, ..Arg::several("entry", ArgKind::String) },
        ],
        traits: Traits::APPENDS_CHANGES,
        conditional: Conditional::Always,
        acl_exemption: AclExemption::Delegated,
        ..about(&[KeySpec::one(1, Access::Update), KeySpec::one(2, Access::ReadUpdate)])
    },
    append,
);

/// The preferred id of an entry, and its fields and values.
type NewEntry<'a> = (StreamId, Vec<&'a [u8]>);

/// Replies with an array of the stream's last id or, if the version differs, with the stored
/// checkpoint. An empty checkpoint deletes the stored one.
fn append(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, checkpoint_key, checkpoint) = (call.key(1), call.key(2), call.arg(4));
    let (len_max, entries) = (call.unsigned(5)?, parse_entries(call.args.skip(ENTRIES_AT))?);
    if !is_checkpoint_key(checkpoint_key.bytes()) {
        return Err(CommandError::Other("ERR the second key must be trefoil:changes:{TAG}:ID"));
    }
    if checkpoint.is_empty() {
        call.txn.delete(&checkpoint_key);
        call.out.ok();
        return Ok(());
    }
    let last_id = call.txn.peek_stream(&key)?.map(|stream| stream.counters().last_id);
    if last_id.is_some_and(|id| id.ms == u64::MAX) {
        return Err(EXHAUSTED);
    }
    let stored = call.txn.peek_string(&checkpoint_key)?;
    let stored = stored.as_ref().map_or(&[][..], |stored| stored.bytes());
    if stored.get(..VERSION_LEN).unwrap_or(stored) != call.args.get(3) {
        call.out.bulk(stored);
        return Ok(());
    }
    call.txn.check_room(call.args.iter().map(<[u8]>::len))?;
    let mut last_id = last_id.unwrap_or(StreamId::MIN);
    // A failed replica's append of the same staged batch may have been merged, while its
    // checkpoint lost against a later one. A batch is atomic, so its last id stands for all.
    let is_repeat = (call.txn.peek_stream(&key)?.zip(entries.last()))
        .is_some_and(|(stream, (id, _))| stream.has_added(*id));
    if !entries.is_empty() && !is_repeat {
        let mut stream = call.txn.edit_stream(&key)?;
        for (id, words) in &entries {
            last_id = if *id > last_id { *id } else { stream.next_id().ok_or(EXHAUSTED)? };
            stream.add(last_id, words.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])));
        }
        let excess = stream.view().len().saturating_sub(len_max);
        if len_max > 0 && excess > 0 {
            stream.trim(excess);
        }
    }
    call.txn.put(&checkpoint_key, checkpoint.into(), Deadline::None);
    call.out.array(1);
    reply::id(&mut call.out, last_id);
    Ok(())
}

/// Each entry is an id, the number of its fields, and the fields with their values.
fn parse_entries(args: Args<'_>) -> Result<Vec<NewEntry<'_>>, CommandError> {
    let (mut entries, mut at) = (Vec::new(), 0);
    while at < args.len() {
        let id = ids::exact(args.get(at))?;
        let left = (args.len() - at).saturating_sub(2);
        let count = (left > 0).then(|| parse_u64(args.get(at + 1))).flatten();
        let count = count.filter(|count| (1..=left as u64 / 2).contains(count));
        let end = at + 2 + 2 * count.ok_or(CommandError::Syntax)? as usize;
        if id.ms >= u64::MAX - 1 {
            return Err(EXHAUSTED);
        }
        entries.push((id, (at + 2..end).map(|at| args.get(at)).collect()));
        at = end;
    }
    Ok(entries)
}
