//! Active expiry: deletes expired keys and hash fields that no command accesses.
//!
//! A cursor scans the deadline index one bucket at a time. Each expired key is deleted in its own
//! transaction, so that followers and replay see when it happened. The caller controls the time
//! spent: it keeps calling while the results show that it is worthwhile. A node that only hides
//! expired keys (a follower, or a node during a pause) does nothing here. In the merging modes, a
//! key also stays hidden until its shard's [limit](crate::crdt::ExpiryLimit) allows the delete.
//!
//! The scan reaches every key, but may spend a long time on keys that have not expired.
//! [`ExpiryProbe`] therefore also deletes from random samples, which finds a backlog wherever it
//! is, and lets all workers share it.

use crate::entry::Entry;
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::record::codec::TABLES;
use crate::stripe::place_of;
use crate::txn::{EXPIRED_PER_STEP, Txn, Writer};
use crate::walk::{Population, Sampler};

/// Keys in one random sample.
const PROBE_KEYS: usize = 32;

/// The position of the expiry scan. Each worker scans its own share of the stripes.
#[derive(Clone, Default, Debug)]
pub struct ExpiryCursor {
    table: u8,
    stripe: u16,
    place: u64,
}

/// The result of one expiry step.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ExpiryStep {
    /// The number of keys with a deadline that were examined.
    pub looked_at: usize,
    /// The number of keys and hash fields that were deleted.
    pub deleted: usize,
    /// The bytes of memory that this released.
    pub freed_bytes: u64,
    /// The scan reached the end and restarts.
    pub wrapped: bool,
}

/// Deletes the expired keys and fields in one bucket of the deadline index. The cursor stays on
/// that bucket while a hash has more expired fields than one transaction deletes. The scan visits
/// the stripes whose number is `share` modulo `shares`.
pub fn expire_step(
    keyspace: &Keyspace,
    writer: &mut Writer,
    cursor: &mut ExpiryCursor,
    share: usize,
    shares: usize,
) -> ExpiryStep {
    let mut step = ExpiryStep::default();
    if writer.following_ms.is_some() || writer.hides_expired {
        step.wrapped = true;
        return step;
    }
    if !keyspace.has_table(cursor.table)
        || usize::from(cursor.stripe) % shares != share
        || !writer.may_reclaim(keyspace, cursor.stripe)
        || keyspace.sum(|tally| tally.timed(cursor.table)) == 0
    {
        step.wrapped = cursor.skip(keyspace, share, shares);
        return step;
    }
    let mut batch = Batch::new(keyspace, writer);
    let next = keyspace.hold(cursor.table, cursor.stripe).state().deadlines.visit_bucket(
        cursor.place,
        place_of(keyspace.hasher()),
        |pointer| batch.consider(cursor.table, cursor.stripe, Entry::from_pointer(pointer)),
    );
    if !batch.delete(writer, &mut step) {
        return step;
    }
    match next {
        Some(place) => cursor.place = place,
        None => step.wrapped = cursor.next_stripe(shares, share),
    }
    step
}

/// The number of keys that have a deadline, or a field with one.
#[must_use]
pub fn timed_keys(keyspace: &Keyspace) -> usize {
    let tables = (0..TABLES).filter(|table| keyspace.has_table(*table));
    tables.map(|table| keyspace.sum(|tally| tally.timed(table)).max(0) as usize).sum()
}

/// Finds expired keys by sampling all stripes of all databases.
#[derive(Default)]
pub struct ExpiryProbe(Sampler);

impl ExpiryProbe {
    /// Deletes the expired keys in one sample. `wrapped` is set if there is nothing to sample.
    pub fn step(&mut self, keyspace: &Keyspace, writer: &mut Writer) -> ExpiryStep {
        let mut batch = Batch::new(keyspace, writer);
        let consider = |table, stripe, entry| batch.consider(table, stripe, entry);
        let wrapped = writer.following_ms.is_some()
            || writer.hides_expired
            || !self.0.draw(keyspace, writer, (Population::Timed, PROBE_KEYS), consider);
        let mut step = ExpiryStep { wrapped, ..ExpiryStep::default() };
        batch.delete(writer, &mut step);
        step
    }
}

/// Expired keys that are collected under a stripe's lock and deleted afterwards.
struct Batch<'k> {
    keyspace: &'k Keyspace,
    now_ms: u64,
    looked_at: usize,
    /// The table, the key, and the time up to which its deadlines are confirmed.
    expired: Vec<(u8, Vec<u8>, u64)>,
}

impl<'k> Batch<'k> {
    fn new(keyspace: &'k Keyspace, writer: &Writer) -> Batch<'k> {
        Batch { keyspace, now_ms: writer.now_ms, looked_at: 0, expired: Vec::new() }
    }

    fn consider(&mut self, table: u8, stripe: u16, entry: Entry) {
        self.looked_at += 1;
        let first = entry.deadline().into_iter().chain(entry.soonest()).min();
        let Some(first) = first.filter(|ms| *ms <= self.now_ms) else { return };
        let confirmed_ms = self.keyspace.expiry_limits().map_or(u64::MAX, |limits| {
            limits.on_expired_key();
            limits.confirmed_ms(self.keyspace.shard_of(stripe.into()), entry.version())
        });
        if first <= confirmed_ms {
            self.expired.push((table, entry.key().to_vec(), confirmed_ms));
        }
    }

    /// Returns false if a hash may have more expired fields.
    fn delete(self, writer: &mut Writer, step: &mut ExpiryStep) -> bool {
        let (keyspace, mut is_complete) = (self.keyspace, true);
        let own_bytes = &keyspace.tally(writer.worker).bytes;
        let bytes_before = own_bytes.get();
        for (table, bytes, confirmed_ms) in self.expired {
            if writer.is_foreign(keyspace, table, &bytes) {
                continue;
            }
            writer.confirmed_ms = confirmed_ms;
            let key = keyspace.key(&bytes);
            let mut txn = Txn::single_in_table(keyspace, writer, table, &key);
            // The key may have been renewed meanwhile.
            let deleted = txn.delete_expired(&key);
            txn.commit();
            writer.confirmed_ms = u64::MAX;
            step.deleted += deleted;
            is_complete &= deleted != EXPIRED_PER_STEP;
        }
        step.looked_at = self.looked_at;
        step.freed_bytes = u64::try_from(bytes_before - own_bytes.get()).unwrap_or(0);
        is_complete
    }
}

impl ExpiryCursor {
    /// Skips a stripe of another worker, or a table that has nothing to expire.
    fn skip(&mut self, keyspace: &Keyspace, share: usize, shares: usize) -> bool {
        let has_timed =
            keyspace.has_table(self.table) && keyspace.sum(|tally| tally.timed(self.table)) > 0;
        if has_timed {
            return self.next_stripe(shares, share);
        }
        self.next_table(share)
    }

    fn next_stripe(&mut self, shares: usize, share: usize) -> bool {
        let stripe = usize::from(self.stripe);
        let next = if stripe % shares == share { stripe + shares } else { stripe + 1 };
        self.place = 0;
        if next < STRIPES {
            self.stripe = next as u16;
            return false;
        }
        self.next_table(share)
    }

    fn next_table(&mut self, share: usize) -> bool {
        self.place = 0;
        self.stripe = share as u16;
        self.table = (self.table + 1) % TABLES;
        self.table == 0
    }
}
