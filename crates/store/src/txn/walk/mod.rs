//! Iterates over the keys of a table, for SCAN, RANDOMKEY, sampling and snapshots.
//!
//! A cursor is a position in (slot, hash) order, truncated to 48 bits so that every client language
//! can represent it. A key that exists throughout an iteration is visited at least once, however
//! the index grows or shrinks meanwhile.

mod copy;
mod in_txn;
mod sampler;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use trefoil_clock::{Lsn, ShardId, Shards};

use crate::collection::{Content, ROW_LEN_MAX, SharedCollection};
use crate::entry::{Entry, Payload, SharedBytes};
use crate::item::Item;
use crate::key::{Key, STRIPES, shard_of_stripe};
use crate::keyspace::Keyspace;
use crate::kind::{Kind, Marks};
use crate::record::Effect;
use crate::record::codec::{Table, encode_version};
use crate::slot::{SLOTS, slot_of};
use crate::stripe::place_of;
use crate::txn::{Writer, merged};

pub use copy::{Copied, copy_key, copy_slot};
pub use sampler::{Population, random_key};
pub(crate) use sampler::{Sampler, random_key_of_table};

const STRIPE_SHIFT: u32 = 38;
const PLACE_DROPPED_BITS: u32 = 64 - STRIPE_SHIFT;
const SLOTS_PER_STRIPE: u16 = SLOTS / STRIPES as u16;
const CURSOR_END: u64 = (STRIPES as u64) << STRIPE_SHIFT;
/// The bits of a position within a stripe that are the same for all keys of a slot.
const SLOT_BITS: u64 = !(u64::MAX / SLOTS_PER_STRIPE as u64);
/// When SCAN spans several nodes, a step visits up to this many keys to reach the end of a slot.
const SLOT_KEYS_MAX: usize = 10_000;

/// A key that an iteration visits, with its metadata.
#[derive(Clone, Copy, Debug)]
pub struct VisitedKey<'a> {
    /// Its name.
    pub key: &'a [u8],
    /// The type of its value.
    pub kind: Kind,
    /// When it expires, Unix milliseconds.
    pub deadline: Option<u64>,
    /// Changes whenever the key changes.
    pub version: u64,
    /// The access bits.
    pub access: u32,
}

/// With partial replication, the shard in which SCAN continues at a cursor.
#[must_use]
pub fn shard_of_cursor(cursor: u64) -> ShardId {
    shard_of_stripe(usize::from(slot_of_cursor(cursor) / SLOTS_PER_STRIPE))
}

/// The first slot of the stripe in which SCAN continues at a cursor.
#[must_use]
pub fn slot_of_cursor(cursor: u64) -> u16 {
    (cursor >> STRIPE_SHIFT).min(STRIPES as u64 - 1) as u16 * SLOTS_PER_STRIPE
}

/// The cursor at which SCAN reaches the keys of a slot. All later slots have greater cursors.
#[must_use]
pub fn cursor_of_slot(slot: u16) -> u64 {
    (u64::from(slot) << STRIPE_SHIFT) / u64::from(SLOTS_PER_STRIPE)
}

/// Runs one SCAN step on a database. Reads whole buckets until it has covered about `count` keys or
/// reaches the end, and returns the next cursor, or 0 at the end. Expired keys are skipped.
pub fn scan(
    keyspace: &Keyspace,
    writer: &Writer,
    db: u8,
    cursor: u64,
    count: usize,
    visit: impl FnMut(VisitedKey<'_>),
) -> u64 {
    scan_table(keyspace, writer, keyspace.table_of(db), cursor, count, visit)
}

/// Like [`scan`], but takes a table instead of a database number.
pub(crate) fn scan_table(
    keyspace: &Keyspace,
    writer: &Writer,
    table: Table,
    cursor: u64,
    count: usize,
    mut visit: impl FnMut(VisitedKey<'_>),
) -> u64 {
    let holdings = keyspace.holdings();
    let spans_nodes = holdings.is_some() || writer.scans_all_shards;
    if cursor >= CURSOR_END || !(keyspace.has_table(table) || spans_nodes) {
        return 0;
    }
    let mut stripe = (cursor >> STRIPE_SHIFT) as u16;
    let shard = keyspace.shard_of(stripe.into());
    if holdings.is_some_and(|holdings| !holdings.serves.has(shard)) {
        return cursor;
    }
    let mut place = cursor << PLACE_DROPPED_BITS;
    let mut visited = 0;
    // Empty stripes are cheap, but a sparse table must not make one call take a thousand locks. The
    // exception is a table whose keys all fit in one reply, which clients expect to get in a single
    // call.
    let has_few = keyspace.sum(|tally| tally.keys(table)) <= count as i64;
    let mut steps = if has_few { usize::MAX } else { count.saturating_mul(10).max(64) };
    while usize::from(stripe) < STRIPES {
        if keyspace.shard_of(stripe.into()) != shard || (spans_nodes && writer.hides(stripe)) {
            return cursor.max(u64::from(stripe) << STRIPE_SHIFT);
        }
        if writer.hides(stripe) {
            (stripe, place) = (stripe + 1, 0);
            continue;
        }
        let held = keyspace.hold(table, stripe);
        let mut next = Some(place);
        while let Some(place) = next {
            // The scan may continue on another node, whose hash order differs, so stop at a slot
            // boundary. `SLOT_KEYS_MAX` still bounds the size of the reply.
            let needs_slot_boundary = spans_nodes && visited < count.max(SLOT_KEYS_MAX);
            let shown = if needs_slot_boundary { place & SLOT_BITS } else { place };
            let reached = (u64::from(stripe) << STRIPE_SHIFT) | (shown >> PLACE_DROPPED_BITS);
            // A truncated position may fall into the previous bucket. Returning it would make no
            // progress, and the client would get the same cursor forever.
            if (visited >= count || steps == 0) && reached > cursor {
                return reached;
            }
            steps = steps.saturating_sub(1);
            next = held.state().index.visit_bucket(place, place_of(keyspace.hasher()), |pointer| {
                let entry = Entry::from_pointer(pointer);
                visited += 1;
                if entry.deadline().is_none_or(|deadline| deadline > writer.stored_expiry_ms()) {
                    visit(visited_key_of(entry));
                }
            });
        }
        stripe += 1;
        place = 0;
    }
    0
}

/// Visits the unexpired keys of a database that this node stores, one stripe at a time. With
/// partial replication, only keys in `shards` are visited.
pub fn each_key(
    keyspace: &Keyspace,
    writer: &Writer,
    db: u8,
    shards: Shards,
    visit: impl FnMut(VisitedKey<'_>),
) {
    each_key_of_table(keyspace, writer, keyspace.table_of(db), shards, visit);
}

pub(crate) fn each_key_of_table(
    keyspace: &Keyspace,
    writer: &Writer,
    table: Table,
    shards: Shards,
    mut visit: impl FnMut(VisitedKey<'_>),
) {
    for stripe in stripes_within(keyspace, writer, table, shards) {
        keyspace.hold(table, stripe).state().index.for_each(|pointer| {
            let entry = Entry::from_pointer(pointer);
            if entry.deadline().is_none_or(|deadline| deadline > writer.stored_expiry_ms()) {
                visit(visited_key_of(entry));
            }
        });
    }
}

/// Counts the keys in some shards of a table, except hidden ones.
pub(crate) fn count_within(
    keyspace: &Keyspace,
    writer: &Writer,
    table: Table,
    shards: Shards,
) -> u64 {
    let count = |stripe| keyspace.hold(table, stripe).state().index.count();
    stripes_within(keyspace, writer, table, shards).map(count).sum()
}

/// The visible stripes of some shards; none if the table does not exist.
fn stripes_within<'a>(
    keyspace: &'a Keyspace,
    writer: &'a Writer,
    table: Table,
    shards: Shards,
) -> impl Iterator<Item = u16> + 'a {
    let stripes = if keyspace.has_table(table) { 0..STRIPES as u16 } else { 0..0 };
    stripes.filter(move |&stripe| {
        shards.has(keyspace.shard_of(stripe.into())) && !writer.hides(stripe)
    })
}

/// Visits the unexpired keys of one slot of a database under the stripe lock, until `visit` breaks.
pub fn visit_slot(
    keyspace: &Keyspace,
    writer: &Writer,
    db: u8,
    slot: u16,
    mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
) {
    let table = keyspace.table_of(db);
    if !keyspace.has_table(table) || slot >= SLOTS || writer.hides(slot / SLOTS_PER_STRIPE) {
        return;
    }
    let held = keyspace.hold(table, slot / SLOTS_PER_STRIPE);
    let shift = u64::BITS - SLOTS_PER_STRIPE.trailing_zeros();
    let nth = u64::from(slot % SLOTS_PER_STRIPE);
    let mut enough = false;
    let mut next = Some(nth << shift);
    while let Some(place) = next.filter(|place| place >> shift == nth && !enough) {
        next = held.state().index.visit_bucket(place, place_of(keyspace.hasher()), |pointer| {
            let entry = Entry::from_pointer(pointer);
            let is_live =
                entry.deadline().is_none_or(|deadline| deadline > writer.stored_expiry_ms());
            // In a small index, a bucket also holds keys of neighbouring slots.
            if !enough && is_live && slot_of(entry.key()) == slot {
                enough = visit(entry.key()).is_break();
            }
        });
    }
}

/// A piece of a snapshot: the entries of one index segment, each encoded as a version and a put.
#[derive(Debug)]
pub struct Piece {
    /// The number of small entries, which are already encoded.
    pub entries: u64,
    /// Entries with large values. They are shared, to avoid copying them under the stripe lock.
    pub large: Vec<LargeEntry>,
    /// The position at which the next piece starts, or `None` at the end of the stripe.
    pub next_place: Option<u64>,
    /// The last LSN that had been assigned when the piece was taken.
    pub lsn: Lsn,
}

/// An entry of a piece with a large value.
#[derive(Debug)]
pub struct LargeEntry {
    table: Table,
    version: u64,
    key: Box<[u8]>,
    value: LargeValue,
    deadline: Option<u64>,
    marks: Marks,
    /// The number of elements encoded so far.
    encoded: u64,
}

#[derive(Debug)]
enum LargeValue {
    String(SharedBytes, Option<Item>),
    Collection(SharedCollection),
}

/// The approximate size in bytes of one part of a collection. It encodes in about 30 microseconds.
const PART_LEN: usize = 8 << 10;

impl LargeEntry {
    /// Whether encoding has not started yet.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.encoded == 0
    }

    /// Encodes the entry's version and its put. A collection is split into parts that each repeat
    /// the version, and each call encodes the next part. Returns whether more parts remain.
    pub fn encode_part(&mut self, out: &mut Vec<u8>) -> bool {
        let LargeEntry { table, deadline, marks, version, encoded, .. } = *self;
        let key = &*self.key;
        encode_version(version, out);
        let large = match &self.value {
            LargeValue::Collection(large) => large,
            &LargeValue::String(ref value, item) => {
                let raw = marks.has(Marks::RAW);
                Effect::PutString { table, key, value, deadline, raw, creates: false, item }
                    .encode(out);
                return false;
            }
        };
        let mut elements = Vec::with_capacity(PART_LEN + ROW_LEN_MAX);
        large.walk(encoded, |element| {
            elements.extend_from_slice(element);
            self.encoded += 1;
            if elements.len() < PART_LEN {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        let content = Content::from_trusted(large.kind(), &elements);
        match encoded {
            0 => Effect::PutCollection { table, key, content, deadline, marks }.encode(out),
            _ => Effect::Extend { table, key, content }.encode(out),
        }
        self.encoded < large.len()
    }
}

/// Encodes the entries of the index segment that covers `place`, from `place` on, under the stripe
/// lock. `start` is the last record before the snapshot. The caller must ensure that no exclusive
/// transaction runs concurrently, because the stripe lock does not make those atomic.
pub fn piece(
    keyspace: &Keyspace,
    table: Table,
    stripe: u16,
    place: u64,
    start: Lsn,
    out: &mut Vec<u8>,
) -> Piece {
    keyspace.fold_backlog(table, stripe);
    let held = keyspace.hold(table, stripe);
    let (mut entries, mut large) = (0, Vec::new());
    let (mut changed, is_merged) = (BTreeSet::new(), keyspace.crdt().is_some());
    let place_of = place_of(keyspace.hasher());
    let next_place = held.state().index.visit_segment(place, place_of, |pointer| {
        let entry = Entry::from_pointer(pointer);
        let (version, key) = (entry.version(), entry.key());
        let (deadline, marks, item) = (entry.deadline(), entry.marks(), entry.item());
        if is_merged && version > start.0 {
            changed.insert(key);
        }
        let mut keep = |value| {
            let (key, encoded) = (key.into(), 0);
            large.push(LargeEntry { table, version, key, value, deadline, marks, encoded });
        };
        let value = match entry.payload() {
            Payload::Inline(value) => value,
            Payload::Shared(shared) => return keep(LargeValue::String(shared.clone(), item)),
            Payload::Large(large) => return keep(LargeValue::Collection(large.clone())),
        };
        entries += 1;
        encode_version(version, out);
        if entry.is_string() {
            let raw = marks.has(Marks::RAW);
            Effect::PutString { table, key, value, deadline, raw, creates: false, item }
                .encode(out);
        } else {
            let content = Content::from_trusted(entry.kind(), value);
            Effect::PutCollection { table, key, content, deadline, marks }.encode(out);
        }
    });
    let is_in = |key: &Key<'_>| {
        key.place() >= place && next_place.is_none_or(|next_place| key.place() < next_place)
    };
    let lsn = keyspace.sequencer().last_lsn();
    merged::keep(keyspace, (table, stripe), (changed, lsn), is_in, out);
    Piece { entries, large, next_place, lsn }
}

fn visited_key_of<'a>(entry: Entry) -> VisitedKey<'a> {
    VisitedKey {
        key: entry.key(),
        kind: entry.kind(),
        deadline: entry.deadline(),
        version: entry.version(),
        access: entry.access(),
    }
}
