//! Finds what uses the memory: the largest keys, and a sample weighted by size (ADR 93).
//!
//! The walk reads every key's size, which the store keeps exact, so it cannot miss a large key. The
//! sample is the priority sample of Duffield, Lund and Thorup (JACM 2007): a key's priority is its
//! size divided by a random fraction, and the keys with the highest priorities stay.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use trefoil_clock::Shards;

use crate::entry::Entry;
use crate::key::{STRIPES, shard_of_stripe};
use crate::keyspace::Keyspace;
use crate::record::codec::TABLES;
use crate::stripe::place_of;
use crate::txn::Writer;

const SAMPLE_KEYS: usize = 8_192;
const LARGEST_KEYS: usize = 10;
/// The most bytes that are kept of a sampled key after the prefix, and of a large key.
const SAMPLED_NAME_BYTES_MAX: usize = 128;
const LARGE_NAME_BYTES_MAX: usize = 8 << 10;
/// The work of one step, during which the worker's other clients wait. A short key counts as 1.
const STEP_WORK: usize = 2_048;
const KEY_BYTES_PER_WORK: usize = 64;
const WORK_TO_KEEP: usize = 8;

/// Where a walk continues. It is valid only in the process that has returned it.
#[derive(Clone, Copy, Default, Debug)]
pub struct SizeCursor {
    /// Counts the stripes of all databases.
    pub stripe: u64,
    /// The position in the stripe's index.
    pub place: u64,
}

/// A key and its memory.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SizedKey {
    /// As in MEMORY USAGE.
    pub bytes: u64,
    /// Its database.
    pub db: u8,
    /// The start of its name. In the sample, it lacks the walk's prefix.
    pub name: Box<[u8]>,
    /// The name of its type.
    pub kind: &'static str,
}

/// The keys that a walk counts.
pub struct SizeFilter<'a> {
    /// The start of their names.
    pub prefix: &'a [u8],
    /// Their partitions.
    pub partitions: Shards,
    /// Has the bit of each of their databases set.
    pub databases: u16,
    /// A further condition on the name.
    pub allows: &'a dyn Fn(&[u8]) -> bool,
}

/// A walk over the keys of all databases, and its results so far.
#[derive(Default)]
pub struct SizeWalk {
    cursor: SizeCursor,
    /// The exact number of keys.
    pub keys: u64,
    /// The exact sum of their sizes.
    pub bytes: u64,
    largest: BinaryHeap<Reverse<SizedKey>>,
    /// With the bits of each priority, which have the same order as the positive number itself.
    sample: BinaryHeap<Reverse<(u64, SizedKey)>>,
    /// The highest priority that is not in the sample.
    threshold: f64,
}

impl SizeWalk {
    /// A walk that continues at a cursor, with empty results.
    #[must_use]
    pub fn starting_at(cursor: SizeCursor) -> SizeWalk {
        SizeWalk { cursor, ..SizeWalk::default() }
    }

    /// `None` once the walk has ended.
    #[must_use]
    pub fn cursor(&self) -> Option<SizeCursor> {
        (self.cursor.stripe < u64::from(TABLES) * STRIPES as u64).then_some(self.cursor)
    }

    /// The largest keys, in no order.
    pub fn largest(&self) -> impl ExactSizeIterator<Item = &SizedKey> {
        self.largest.iter().map(|Reverse(key)| key)
    }

    /// The sampled keys, in no order.
    pub fn sample(&self) -> impl ExactSizeIterator<Item = &SizedKey> {
        self.sample.iter().map(|Reverse((_, key))| key)
    }

    /// A key of at least this size is in the sample. A smaller one is in it with the probability of
    /// its size divided by this, and so stands for this many bytes.
    #[must_use]
    pub fn threshold(&self) -> u64 {
        self.threshold.round() as u64
    }

    /// Visits some thousand keys. It locks a stripe for one segment of its index at a time.
    pub fn step(&mut self, keyspace: &Keyspace, writer: &Writer, filter: &SizeFilter<'_>) {
        let mut work = 0;
        while let Some(SizeCursor { stripe: at, place }) = self.cursor()
            && work < STEP_WORK
        {
            let (db, stripe) = ((at / STRIPES as u64) as u8, (at % STRIPES as u64) as u16);
            let table = keyspace.table_of(db);
            self.cursor = SizeCursor { stripe: at + 1, place: 0 };
            if filter.databases >> db & 1 == 0
                || !keyspace.has_table(table)
                || !filter.partitions.has(shard_of_stripe(stripe.into()))
                || writer.hides(stripe)
            {
                continue;
            }
            let held = keyspace.hold(table, stripe);
            let visit = |pointer| {
                let entry = Entry::from_pointer(pointer);
                let key = entry.key();
                work += 1 + key.len() / KEY_BYTES_PER_WORK;
                if key.starts_with(filter.prefix)
                    && entry.deadline().is_none_or(|ms| ms > writer.stored_expiry_ms())
                    && (filter.allows)(key)
                    && self.add(db, entry, keyspace.hasher().hash(key), filter.prefix.len())
                {
                    work += WORK_TO_KEEP;
                }
            };
            let next = held.state().index.visit_segment(place, place_of(keyspace.hasher()), visit);
            if let Some(place) = next {
                self.cursor = SizeCursor { stripe: at, place };
            }
            work += 1;
        }
    }

    /// Counts a key, and returns whether it has entered the sample.
    #[inline]
    fn add(&mut self, db: u8, entry: Entry, hash: u64, prefix_len: usize) -> bool {
        let (key, bytes) = (entry.key(), entry.memory() as u64);
        let sized = |name: &[u8], len_max: usize| SizedKey {
            bytes,
            db,
            name: name[..name.len().min(len_max)].into(),
            kind: entry.kind().name(),
        };
        self.keys += 1;
        self.bytes += bytes;
        if self.largest.len() < LARGEST_KEYS {
            self.largest.push(Reverse(sized(key, LARGE_NAME_BYTES_MAX)));
        } else if let Some(mut least) = self.largest.peek_mut().filter(|it| it.0.bytes < bytes) {
            *least = Reverse(sized(key, LARGE_NAME_BYTES_MAX));
        }
        // The fraction comes from the secret hash, so that the estimates of unchanged data do not
        // flicker. The multiplication makes it independent of the key's place in the walk.
        let random = hash.wrapping_add(db.into()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 11;
        let fraction = (random + 1) as f64 / (1u64 << 53) as f64;
        if bytes as f64 <= self.threshold * fraction {
            return false;
        }
        let priority = (bytes as f64 / fraction).to_bits();
        self.sample.push(Reverse((priority, sized(&key[prefix_len..], SAMPLED_NAME_BYTES_MAX))));
        if self.sample.len() > SAMPLE_KEYS
            && let Some(Reverse((lowest, _))) = self.sample.pop()
        {
            self.threshold = f64::from_bits(lowest);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Lsn};

    use super::*;
    use crate::txn::{Deadline, Txn};
    use crate::{KeyHasher, Sequencer};

    #[test]
    fn a_walk_finds_the_large_key_and_samples_the_others_fairly() {
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
        let keyspace = Keyspace::new(KeyHasher::new(42), sequencer, 1);
        let mut writer = Writer::new(0, 1);
        // One hash tag puts a quarter of the keys in one stripe, so that steps end inside it.
        let small = (0..40_000).map(|at| match at % 4 {
            0 => (format!("{{tag}}:{at:05}"), 72),
            _ => (format!("small:{at:05}"), 8),
        });
        for (name, len) in small.chain([("large".into(), 1 << 20), ("denied".into(), 1 << 21)]) {
            let key = keyspace.key(name.as_bytes());
            let mut txn = Txn::single(&keyspace, &mut writer, 3, &key);
            txn.put(&key, vec![0; len][..].into(), Deadline::None);
            txn.commit();
        }
        let allows = &|key: &[u8]| key != b"denied";
        let filter = SizeFilter { prefix: b"", partitions: Shards::ALL, databases: 1 << 3, allows };
        let (mut walk, mut steps) = (SizeWalk::default(), 0);
        while walk.cursor().is_some() {
            walk.step(&keyspace, &writer, &filter);
            steps += 1;
        }
        let large = walk.largest().max().expect("keys exist");
        assert_eq!((&*large.name, large.db, walk.keys), (&b"large"[..], 3, 40_001));
        assert_eq!(walk.bytes - large.bytes, 10_000 * 96 + 30_000 * 32);
        assert!(steps > 10 && walk.sample().len() == SAMPLE_KEYS, "{steps}");
        let tagged = walk.sample().filter(|it| it.name.starts_with(b"{tag}"));
        let estimate: u64 = tagged.map(|it| it.bytes.max(walk.threshold())).sum();
        assert!(estimate.abs_diff(960_000) < 40_000, "{estimate}");
    }
}
