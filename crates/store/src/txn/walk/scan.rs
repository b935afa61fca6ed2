//! SCAN, and its cursors, which any process can continue (ADR 3).
//!
//! ```text
//! bits   14     12     1           21
//!        slot   part   restarted   tag
//! ```
//! A cursor has 48 bits, so that every client language can represent it. All processes agree on the
//! order of slots, so a step normally ends with a slot, and the other fields are 0.
//!
//! A step stops inside a large slot. Its parts are ranges of the secret hash, so the tag names the
//! seed. A process with another seed restarts the slot. If that has happened before, it returns the
//! whole slot instead, so that a scan that alternates between processes ends.
//!
//! Invariant: a step visits exactly the keys from its cursor up to the next one. A key that exists
//! throughout is therefore visited, however the index grows or shrinks meanwhile.

use trefoil_clock::ShardId;

use super::{SLOTS_PER_STRIPE, VisitedKey, visited_key_of};
use crate::entry::Entry;
use crate::key::{STRIPES, shard_of_stripe};
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::stripe::place_of;
use crate::txn::Writer;

const RESTARTED: u64 = 1 << 21;
const TAG_MASK: u64 = RESTARTED - 1;
/// The units of a cursor's fields.
const PART: u64 = RESTARTED << 1;
const SLOT: u64 = PART << 12;
const STRIPE: u64 = SLOT * SLOTS_PER_STRIPE as u64;
const CURSOR_END: u64 = STRIPE * STRIPES as u64;
/// The lower bits of a place in the index, which a cursor has no room for.
const PLACE_DROPPED_BITS: u32 = u64::BITS - STRIPE.trailing_zeros();
/// A step exceeds its count by about this many keys at most, to reach the end of a slot.
const EXTRA_KEYS_MAX: usize = 1_000;

/// With partial replication, the shard in which SCAN continues at a cursor.
#[must_use]
pub fn shard_of_cursor(cursor: u64) -> ShardId {
    shard_of_stripe(usize::from(slot_of_cursor(cursor) / SLOTS_PER_STRIPE))
}

/// The first slot of the stripe in which SCAN continues at a cursor.
#[must_use]
pub fn slot_of_cursor(cursor: u64) -> u16 {
    (cursor / STRIPE).min(STRIPES as u64 - 1) as u16 * SLOTS_PER_STRIPE
}

/// The cursor at which SCAN reaches the keys of a slot. All later slots have greater cursors.
#[must_use]
pub fn cursor_of_slot(slot: u16) -> u64 {
    u64::from(slot) * SLOT
}

/// Whether this process has issued a cursor, inside a slot.
fn is_own_cursor(cursor: u64, keyspace: &Keyspace) -> bool {
    !cursor.is_multiple_of(SLOT) && cursor & TAG_MASK == tag_of(keyspace)
}

fn tag_of(keyspace: &Keyspace) -> u64 {
    keyspace.hasher().hash(b"cursor") & TAG_MASK
}

/// The range of one step. A position is a cursor with only a slot and a part.
struct Step {
    from: u64,
    end: u64,
    /// The lower fields of a cursor inside a slot, or `None` if the step must end with a slot.
    suffix: Option<u64>,
}

impl Step {
    fn at(cursor: u64, keyspace: &Keyspace) -> Step {
        let tag = tag_of(keyspace);
        let (slot, restarted) = (cursor - cursor % SLOT, cursor & RESTARTED);
        let (from, suffix) = if cursor == slot || is_own_cursor(cursor, keyspace) {
            (cursor - cursor % PART, Some(restarted | tag))
        } else {
            (slot, (restarted == 0).then_some(RESTARTED | tag))
        };
        Step { from, end: CURSOR_END, suffix }
    }

    /// Ends the step at the first possible position after `last`, unless it ends earlier.
    fn end_after(&mut self, last: u64, may_split_slot: bool) {
        let unit = if may_split_slot && self.suffix.is_some() { PART } else { SLOT };
        self.end = self.end.min((last + 1).next_multiple_of(unit));
    }

    fn next_cursor(&self) -> u64 {
        self.end | self.suffix.filter(|_| !self.end.is_multiple_of(SLOT)).unwrap_or(0)
    }
}

/// Runs one SCAN step on a database. Covers at least `count` keys unless they are sparse, and
/// returns the next cursor, or 0 at the end. Expired keys are skipped.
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
    let first = (cursor / STRIPE) as u16;
    let shard = keyspace.shard_of(first.into());
    if holdings.is_some_and(|holdings| !holdings.serves.has(shard)) {
        return cursor;
    }
    let (mut step, mut visited) = (Step::at(cursor, keyspace), 0);
    // Empty stripes are cheap, but a sparse table must not make one call take a thousand locks. The
    // exception is a table whose keys all fit in one reply, which clients expect to get in a single
    // call.
    let has_few = keyspace.sum(|tally| tally.keys(table)) <= count as i64;
    let mut buckets = if has_few { usize::MAX } else { count.saturating_mul(10).max(64) };
    let place_of = place_of(keyspace.hasher());
    for stripe in first..STRIPES as u16 {
        let start = u64::from(stripe) * STRIPE;
        if keyspace.shard_of(stripe.into()) != shard || (spans_nodes && writer.hides(stripe)) {
            return cursor.max(start);
        }
        if writer.hides(stripe) {
            continue;
        }
        let position = |place: u64| start + (place >> PLACE_DROPPED_BITS);
        let held = keyspace.hold(table, stripe);
        let mut next = Some(step.from.saturating_sub(start) << PLACE_DROPPED_BITS);
        while let Some(place) = next {
            // All visited keys are in earlier buckets, so a new end excludes none of them.
            if visited >= count || buckets == 0 {
                let last = place.checked_sub(1).map_or_else(|| start - 1, position);
                step.end_after(last, visited >= count.saturating_add(EXTRA_KEYS_MAX));
            }
            if position(place) >= step.end {
                return step.next_cursor();
            }
            buckets = buckets.saturating_sub(1);
            next = held.state().index.visit_bucket(place, &place_of, |pointer| {
                if !(step.from..step.end).contains(&position(place_of(pointer))) {
                    return;
                }
                let entry = Entry::from_pointer(pointer);
                visited += 1;
                if entry.deadline().is_none_or(|deadline| deadline > writer.stored_expiry_ms()) {
                    visit(visited_key_of(entry));
                }
            });
        }
        // The step may end inside the last bucket.
        if step.end < start + STRIPE {
            return step.next_cursor();
        }
    }
    0
}
