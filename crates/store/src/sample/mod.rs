//! Hashes parts of a keyspace as they were at given LSNs, to compare a leader with its followers.
//!
//! A part is one stripe of all tables. The last part is the catalog and the databases' names.
//! Taking a [`Sample`] costs a lock for each stripe, and the hashing follows in small steps.

#[cfg(all(test, not(shuttle)))]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;

use crate::catalog::LockedCatalog;
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::stripe::Held;
use crate::stripe::capture::{Capture, LargeValue, Sum, term};
use crate::sync::{Mutex, lock};

/// Identifies the hash function. Hashes of different versions cannot be compared.
pub const HASH_VERSION: u8 = 1;
/// The part that holds the catalog.
pub const CATALOG_PART: u16 = STRIPES as u16;
/// The number of parts.
pub const PARTS: u16 = CATALOG_PART + 1;

/// How often to try a lock before giving up. A command usually holds it for less than that takes.
const SPINS: usize = 200;

/// The hash of each part that is not empty.
pub type Hashes = BTreeMap<u16, u64>;

/// The result of [`Sample::step`].
#[derive(PartialEq, Eq, Debug)]
pub enum Hashing {
    /// There is more to do.
    Working,
    /// A transaction holds the next stripe, and nothing was done.
    Blocked,
    /// All parts that were added are hashed.
    Done,
    /// A table was flushed before it was hashed. The sample is useless.
    Flushed,
}

struct Scan {
    table: u8,
    stripe: u16,
    /// [`Keyspace::flushes`] at the start.
    flushes: u64,
    capture: Arc<Mutex<Capture>>,
}

/// Parts that are being hashed. A keyspace has one sample at a time, and dropping it cancels it.
#[derive(Default)]
pub struct Sample {
    scans: Vec<Scan>,
    large: Vec<(u16, LargeValue)>,
    hashes: Hashes,
}

impl Sample {
    /// Samples a leader's parts, up to the first one that is locked. Returns runs of consecutive
    /// parts, each as its length and the last record that it reflects. The caller holds the shared
    /// side of the exclusive gate.
    #[must_use]
    pub fn of_leader(keyspace: &Keyspace, parts: Range<u16>) -> (Sample, Vec<(u16, Lsn)>) {
        let (mut sample, mut runs) = (Sample::default(), Vec::new());
        let (tables, mut locks) = (Vec::from_iter(keyspace.tables()), Vec::new());
        for part in parts {
            let lsn;
            if part == CATALOG_PART {
                let catalog = keyspace.catalog().lock();
                lsn = keyspace.sequencer().last_lsn();
                sample.add_catalog(keyspace, &catalog);
            } else {
                locks.extend(tables.iter().map_while(|table| try_hold(keyspace, *table, part)));
                if locks.len() < tables.len() {
                    break;
                }
                lsn = keyspace.sequencer().last_lsn();
                keyspace.sampled_at.store(lsn.0, Relaxed);
                locks.drain(..).for_each(|held| sample.add_stripe(keyspace, held, lsn));
            }
            match runs.last_mut() {
                Some((count, last)) if *last == lsn => *count += 1,
                _ => runs.push((1, lsn)),
            }
        }
        let has_all_tables = keyspace.tables().eq(tables);
        if has_all_tables { (sample, runs) } else { Default::default() }
    }

    /// Samples a follower's parts. The caller applies its records, and the last one was `lsn`.
    #[must_use]
    pub fn of_follower(keyspace: &Keyspace, parts: Range<u16>, lsn: Lsn) -> Sample {
        let mut sample = Sample::default();
        for table in keyspace.tables() {
            for stripe in parts.start..parts.end.min(CATALOG_PART) {
                sample.add_stripe(keyspace, keyspace.hold(table, stripe), lsn);
            }
        }
        if parts.contains(&CATALOG_PART) {
            sample.add_catalog(keyspace, &keyspace.catalog().lock());
        }
        sample
    }

    /// Adds a sample of other parts.
    pub fn extend(&mut self, other: Sample) {
        self.scans.extend(other.scans);
        self.large.extend(other.large);
        self.hashes.extend(other.hashes);
    }

    fn add_stripe(&mut self, keyspace: &Keyspace, mut held: Held<'_>, lsn: Lsn) {
        if held.state().index.is_unallocated() {
            return;
        }
        let (table, stripe) = (held.table, held.number);
        let capture = Arc::new(Mutex::new(Capture::new(table, lsn, &keyspace.lazy_free)));
        held.state_mut().capture = Some(Arc::downgrade(&capture));
        self.scans.push(Scan { table, stripe, flushes: keyspace.flushes(), capture });
    }

    fn add_catalog(&mut self, keyspace: &Keyspace, catalog: &LockedCatalog<'_>) {
        let mut sum = Sum::default();
        sum.add(0, 0, &keyspace.names().0);
        catalog.for_each(|namespace, name, value| {
            sum.add(term(namespace as u64, 0, name), 0, value);
        });
        self.hashes.insert(CATALOG_PART, sum.hash);
    }

    /// Does about as much work as hashing `budget` bytes. It never waits for a stripe.
    pub fn step(&mut self, keyspace: &Keyspace, budget: usize) -> Hashing {
        let mut cost = 0;
        while cost < budget {
            let (part, sum) = if let Some((part, large)) = self.large.pop() {
                (part, self.hash_large(part, large))
            } else if let Some(scan) = self.scans.last() {
                let Some(held) = try_hold(keyspace, scan.table, scan.stripe) else {
                    return if cost == 0 { Hashing::Blocked } else { Hashing::Working };
                };
                // A flush removes keys without looking them up.
                if keyspace.flushes() != scan.flushes {
                    return Hashing::Flushed;
                }
                (scan.stripe, self.scan_segment(keyspace, held))
            } else {
                return Hashing::Done;
            };
            cost += sum.cost;
            if sum.hash != 0 {
                let hash = self.hashes.entry(part).or_default();
                *hash = hash.wrapping_add(sum.hash);
            }
        }
        Hashing::Working
    }

    fn scan_segment(&mut self, keyspace: &Keyspace, mut held: Held<'_>) -> Sum {
        let scan = self.scans.pop().expect("the caller holds its stripe");
        let mut capture = lock(&scan.capture);
        let is_done = capture.scan(&held.state().index, keyspace.hasher());
        self.large.extend(capture.large.drain(..).map(|large| (scan.stripe, large)));
        let sum = std::mem::take(&mut capture.sum);
        drop(capture);
        match is_done {
            true => held.state_mut().capture = None,
            false => self.scans.push(scan),
        }
        sum
    }

    fn hash_large(&mut self, part: u16, mut large: LargeValue) -> Sum {
        let mut sum = Sum::default();
        if !large.step(&mut sum) {
            self.large.push((part, large));
        }
        sum
    }

    /// The result, once [`Sample::step`] has returned [`Hashing::Done`].
    #[must_use]
    pub fn hashes(&self) -> &Hashes {
        &self.hashes
    }
}

pub(crate) fn try_hold(keyspace: &Keyspace, table: u8, stripe: u16) -> Option<Held<'_>> {
    (0..SPINS).find_map(|_| keyspace.try_hold(table, stripe))
}
