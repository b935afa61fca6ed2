//! Iterates over the keys of a table, for SCAN, RANDOMKEY, sampling and snapshots.

mod copy;
mod in_txn;
mod sampler;
mod scan;
mod sizes;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use trefoil_clock::{Lsn, Shards};

use crate::collection::{Content, ROW_LEN_MAX, SharedCollection};
use crate::entry::{Entry, Payload, SharedBytes};
use crate::item::Item;
use crate::key::{Key, STRIPES};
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
pub(crate) use scan::scan_table;
pub use scan::{cursor_of_slot, scan, shard_of_cursor, slot_of_cursor};
pub use sizes::{SizeCursor, SizeFilter, SizeWalk, SizedKey};

const SLOTS_PER_STRIPE: u16 = SLOTS / STRIPES as u16;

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
