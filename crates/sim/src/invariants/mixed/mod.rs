//! P24 and P17: ordered commands are serializable with the plain writes to the same key, and locks
//! that are taken with them exclude each other.

mod locks;
mod order;

use std::collections::BTreeMap;

use trefoil_check::{Action, End, Operation};
use trefoil_clock::ShardId;

use super::Checker;
use crate::world::{Host, Micros};
pub(crate) use locks::LEASE_MS;

/// The name under which these checkers fail.
pub(crate) const GUARANTEE: &str = "P17/P24";

/// The writes of the mixed workload, and the state of its locks.
#[derive(Default)]
pub(crate) struct MixedHistory {
    writes: BTreeMap<String, Vec<Write>>,
    locks: BTreeMap<String, locks::Lock>,
    /// For each lease, the client that may rely on it, and until when.
    leases: BTreeMap<String, (usize, Micros)>,
}

/// A plain `Set` or `Delete`, or an ordered `Add` whose reply is the new value.
///
/// Each write of a key has its own digit in base 4, which it sets to 1. A value therefore names the
/// last SET and the ordered writes since, and shows one that has run twice.
struct Write {
    operation: Operation,
    /// The writes of one region see each other. Leaderless nodes with quorums count as one region.
    region: ShardId,
}

/// The number that the write with this index sets or adds.
pub(crate) fn amount_of(index: usize) -> i64 {
    1 << (2 * index)
}

impl MixedHistory {
    /// The number of writes that have been sent for a key, which is the index of the next one.
    pub(crate) fn count(&self, key: &str) -> usize {
        self.writes.get(key).map_or(0, Vec::len)
    }

    /// Registers a write that is about to be sent.
    pub(crate) fn begin(
        &mut self,
        now: Micros,
        client: usize,
        (host, region): (Host, ShardId),
        key: &str,
        action: Action,
    ) {
        let operation = Operation {
            client: client as u32,
            node: host as u32,
            key: key.to_owned(),
            action,
            invoked_us: now,
            end: End::Unknown,
        };
        self.writes.entry(key.to_owned()).or_default().push(Write { operation, region });
    }

    /// Records the outcome of a write. One whose condition was false counts as refused.
    pub(crate) fn end(&mut self, key: &str, index: usize, end: End) {
        self.writes.get_mut(key).expect("the write has begun")[index].operation.end = end;
    }
}

impl Checker {
    /// Checks the writes of a key against the value on which the replicas have converged. A missing
    /// key has the value 0.
    pub(crate) fn check_serial_order(&mut self, key: &str, value: i64) {
        let writes = self.mixed.writes.get(key).map_or(&[][..], Vec::as_slice);
        if order::has_race(writes) {
            self.coverage.note("mixed: keys with a plain write beside an ordered one");
        }
        self.coverage.note("mixed: keys checked");
        if !order::exists(writes, value) {
            let line = |it: &Write| format!("\n    r{} {}", it.region.0, it.operation);
            let lines: String = writes.iter().map(line).collect();
            self.fail(GUARANTEE, format!("no order of the writes leaves {value} in {key}:{lines}"));
        }
    }
}
