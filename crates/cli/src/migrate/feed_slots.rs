//! The source's feed slots at a cutover: it waits for their consumers, and can move them.
//!
//! Invariant: the target opens only when no slot has an unacknowledged change. A consumer may be
//! unable to reach the source afterwards, because its proxy has moved or the source is stopped.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use trefoil_clock::SortedMap;
use trefoil_replica::feed::change_slots::{Cursor, Slot, Target};
use trefoil_status::record::{Record, rows};
use trefoil_store::catalog::Change;
use trefoil_wire::resp::client::Value;

use super::MigrateOptions;
use super::cluster::{Cluster, Member};
use super::copier::SLOT_PREFIX;
use crate::progress::say;

const POLL_PAUSE: Duration = Duration::from_millis(2);
/// A shorter wait is not worth a message.
const QUIET_WAIT: Duration = Duration::from_millis(1_500);
/// The mark on the target that lists the ids of the slots which an attempt has created there.
const CREATED_MARK: (&str, &str) = ("1022", "slots=");

/// A slot, and the reason why it cannot deliver.
pub(super) struct Listed {
    pub(super) slot: Slot,
    error: Option<String>,
    is_lost: bool,
}

/// A cluster's slots, apart from those of migrations.
pub(super) fn list(cluster: &mut Cluster) -> Result<Vec<Listed>> {
    let reply = cluster.entry().ask(&["CHANGES", "SLOT", "LIST"])?;
    let mut slots = Vec::new();
    for row in rows(&reply) {
        let name = row.text("name");
        if name.starts_with(SLOT_PREFIX) {
            continue;
        }
        let bytes = |field| row.get(field).and_then(Value::as_bytes).unwrap_or_default().to_vec();
        let target = Target {
            db: row.number("into-db").unwrap_or(0) as u8,
            key: bytes("into"),
            user: bytes("into-user"),
            member: 0,
            len_max: row.number("maxlen").unwrap_or(0),
        };
        let mut cursor = Cursor::decode(&bytes("cursor")).context("a feed slot has no cursor")?;
        let slot = Slot {
            name,
            // Without the id, the source does not take this tool's reads for the consumer's.
            id: cursor.slot.take().unwrap_or(0),
            pattern: Some(bytes("match")).filter(|it| it != b"*"),
            into: Some(target).filter(|it| !it.key.is_empty() || !it.user.is_empty()),
            cursor,
            quiet_since: None,
            owner: Some(bytes("owner")).filter(|it| !it.is_empty()),
        };
        let error = row.said("error");
        slots.push(Listed { slot, error, is_lost: row.text("state") == "lost" });
    }
    Ok(slots)
}

/// Waits until every slot has delivered what was written before the call, and returns the slots.
/// `flag` is the option that has set the deadline.
pub(super) fn await_delivery(
    source: &mut Cluster,
    options: &MigrateOptions,
    (deadline, flag): (Instant, &str),
) -> Result<Vec<Slot>> {
    let (begun, mut reported, mut delivered) = (Instant::now(), String::new(), Vec::<Slot>::new());
    // The appends of the first group are changes for the second.
    for has_stream in [true, false] {
        let mut progress = SortedMap::<u64, Progress>::new();
        loop {
            let mut is_waiting = false;
            for Listed { slot, error, is_lost } in list(source)? {
                let name = &slot.name;
                if slot.into.is_some() != has_stream
                    || options.skip_slot.contains(name)
                    || delivered.iter().any(|it| it.id == slot.id)
                {
                    continue;
                }
                let remedy = format!("drop the slot, or pass --skip-slot {name}");
                ensure!(!is_lost, "the feed slot {name} has lost changes; {remedy}");
                if progress.is_empty() {
                    source.barrier()?;
                }
                let unreadable = || format!("cannot read the feed slot {name} (see --skip-slot)");
                let own = progress.entry(slot.id).or_default();
                if own.is_complete(source, &slot, deadline).with_context(unreadable)? {
                    delivered.push(slot);
                    continue;
                }
                ensure!(
                    Instant::now() < deadline,
                    "the cutover was given up, because the feed slot {name} has not caught up{}; \
                     let its consumer acknowledge all changes, raise {flag}, {remedy}",
                    error.map(|error| format!(" ({error})")).unwrap_or_default()
                );
                let is_first = !std::mem::replace(&mut is_waiting, true);
                if is_first && begun.elapsed() >= QUIET_WAIT && reported != *name {
                    say(&format!("waiting for the feed slot {name}"));
                    reported = slot.name;
                }
            }
            if !is_waiting {
                break;
            }
            std::thread::sleep(POLL_PAUSE.max(begun.elapsed() / 20));
        }
    }
    Ok(delivered)
}

/// Compares one slot with the end of the feed.
#[derive(Default)]
struct Progress {
    /// The index of the node that reads the slot's logs, and their end when it was first asked.
    end: Option<(usize, Cursor)>,
    /// A position of the slot that an event is known to follow.
    behind: Option<Cursor>,
}

impl Progress {
    fn is_complete(
        &mut self,
        source: &mut Cluster,
        slot: &Slot,
        deadline: Instant,
    ) -> Result<bool> {
        let mut cursor = slot.cursor.clone();
        if cursor.is_in_snapshot() || self.behind.as_ref() == Some(&cursor) {
            return Ok(false);
        }
        if self.end.as_ref().is_none_or(|(_, end)| end.sole_log() != cursor.sole_log()) {
            let at = reader_of(source, &cursor)?;
            self.end = end_after(&mut source.members[at], &cursor, deadline)?.map(|end| (at, end));
        }
        let Some((at, end)) = &mut self.end else { return Ok(false) };
        // A consumer need not acknowledge records that have no events for it.
        while !end.is_covered_by(&cursor) || cursor.places().any(|it| it.is_switching) {
            let words = [&b"COUNT"[..], b"100", b"MATCH", slot.pattern.as_deref().unwrap_or(b"*")];
            let batch = read(&mut source.members[*at], &cursor.encode(), &words)?;
            let is_due = |event| !is_stream_of(slot, Record::new(event));
            if batch.events.iter().any(is_due) || Instant::now() >= deadline {
                self.behind = Some(slot.cursor.clone());
                return Ok(false);
            }
            cursor = batch.cursor;
            if batch.events.is_empty() && !end.is_covered_by(&cursor) {
                // A part of either cursor may have gone to another replica's log.
                let later = end_after(&mut source.members[*at], &cursor, deadline)?;
                *end = later.unwrap_or_else(|| end.clone());
            }
        }
        Ok(true)
    }
}

/// Whether an event is about the stream that a slot appends to.
fn is_stream_of(slot: &Slot, event: Record<'_>) -> bool {
    let place = (event.number("db"), event.get("key").and_then(Value::as_bytes));
    slot.into.as_ref().is_some_and(|it| place == (Some(it.db.into()), Some(&it.key[..])))
}

/// The leader that has a cursor's log. Another region or replica would read its own instead.
fn reader_of(source: &mut Cluster, cursor: &Cursor) -> Result<usize> {
    if !source.state().flag("partitioned") {
        for (at, member) in source.members.iter_mut().enumerate().skip(1) {
            if member.leads() && present(member)?.sole_log() == cursor.sole_log() {
                return Ok(at);
            }
        }
    }
    Ok(0)
}

/// The end of the logs that a cursor reads, unless the deadline passes first.
fn end_after(node: &mut Member, from: &Cursor, deadline: Instant) -> Result<Option<Cursor>> {
    let mut cursor = from.clone();
    while Instant::now() < deadline {
        let batch = read(node, &cursor.encode(), &[b"KEYS", b"MATCH", b""])?;
        if batch.is_caught_up {
            return Ok(Some(batch.cursor));
        }
        cursor = batch.cursor;
    }
    Ok(None)
}

/// The cursor after a node's last write.
fn present(node: &mut Member) -> Result<Cursor> {
    Ok(read(node, "$", &[b"KEYS"])?.cursor)
}

struct Batch {
    cursor: Cursor,
    events: Vec<Value>,
    is_caught_up: bool,
}

fn read(node: &mut Member, from: &str, options: &[&[u8]]) -> Result<Batch> {
    let reply = node.ask(&[&[&b"CHANGES"[..], b"READ", from.as_bytes()], options].concat())?;
    let Some([Value::Bulk(cursor), Value::Array(events), _, rest @ ..]) = reply.as_elements()
    else {
        bail!("invalid reply to CHANGES READ");
    };
    let cursor = Cursor::decode(cursor).context("invalid cursor from CHANGES READ")?;
    Ok(Batch { cursor, events: events.clone(), is_caught_up: rest == [Value::Integer(1)] })
}

/// Creates slots at the end of the target's feed. All its nodes must have the last copied key.
pub(super) fn create(target: &mut Cluster, token: &str, slots: Vec<Slot>) -> Result<()> {
    let cursor = present(target.entry())?;
    let is_merging = target.state().said("region").is_some();
    let member = cursor.places().next().filter(|_| is_merging).map_or(0, |it| it.log);
    let ids = Vec::from_iter(slots.iter().map(|it| Slot::moved_id(it.id).to_string())).join(",");
    let (number, prefix) = CREATED_MARK;
    target.entry().ask(&["MIGRATION", "MARK", number, &format!("{prefix}{ids}")])?;
    for slot in slots {
        let into = slot.into.map(|it| Target { member, ..it });
        let slot = Slot { id: Slot::moved_id(slot.id), cursor: cursor.clone(), into, ..slot };
        let ownership = slot.owner.as_ref().map(|user| slot.ownership(user));
        ownership
            .into_iter()
            .chain([slot.creation()])
            .try_for_each(|it| import(target, token, it))?;
    }
    target.barrier()
}

fn import(target: &mut Cluster, token: &str, Change { name, value }: Change) -> Result<()> {
    let value = value.unwrap_or_default();
    let words = [&b"MIGRATION"[..], b"IMPORT", token.as_bytes(), b"feed", &name, &value];
    target.entry().ask(&words).map(drop)
}

/// Drops the slots of a failed attempt, which would deliver the copying of keys as changes.
pub(super) fn drop_created(target: &mut Cluster, token: &str) -> Result<()> {
    let Some(ids) = target.mark(CREATED_MARK.1) else { return Ok(()) };
    for Listed { slot, .. } in list(target)? {
        if ids.split(',').any(|id| id.parse() == Ok(slot.id)) {
            slot.removal().into_iter().try_for_each(|change| import(target, token, change))?;
        }
    }
    Ok(())
}

/// After a cutover, says where each slot of the source continues.
pub(super) fn report(source: &mut Cluster, target: &mut Cluster) -> Result<()> {
    let present = list(target)?;
    for Listed { slot: Slot { name, .. }, .. } in list(source)? {
        say(&match present.iter().any(|it| it.slot.name == name) {
            true => format!("The feed slot {name} continues on the target."),
            false => format!("The target has no feed slot {name}: create it there, with SNAPSHOT."),
        });
    }
    Ok(())
}
