//! P9 and log matching: all nodes that reach a record of an epoch hold the same data, whether they
//! wrote it, applied it, replayed it or loaded a snapshot.

use std::collections::BTreeMap;

use trefoil_clock::Lsn;
use trefoil_node::node::Node;
use trefoil_store::Keyspace;

use super::Checker;
use super::history::{KEYS, walk_back};
use super::observe::EpochId;
use crate::data::Shown;
pub(crate) use crate::data::typed_keys;
use crate::world::Host;

/// The digest of the data at a record, and the first node that had it.
pub(super) type Digests = BTreeMap<(EpochId, Lsn), (u64, Host)>;

/// A hash of all keys that clients use.
pub(crate) fn digest(keyspace: &Keyspace) -> u64 {
    let mut digest = 0u64;
    let mut mix = |number: u64| {
        digest = (digest ^ number).wrapping_mul(0x0000_0100_0000_01b3).wrapping_add(1);
    };
    for (_, name) in typed_keys() {
        mix(Shown::of(keyspace, 0, name.as_bytes()).map_or(0, |shown| shown.print().into()));
    }
    for key in 0..KEYS {
        walk_back(keyspace, key, |id| {
            mix(id as u64);
            true
        });
        mix(u64::MAX);
    }
    digest
}

impl Checker {
    pub(super) fn check_state(&mut self, host: Host, node: &Node) {
        let (observed, lsn) = (&mut self.nodes[host], node.replica.keyspace.sequencer().last_lsn());
        // Until a follower is ready, its data may come from a snapshot that replay has yet to make
        // consistent.
        if !node.replica.replication.is_ready() || observed.compared.replace(lsn) == Some(lsn) {
            return;
        }
        let Some(entry) = observed.epochs.entry_of(lsn) else { return };
        if !node.replica.replication.is_leading() {
            self.check_visible(host, (entry.epoch, entry.leader), lsn);
        }
        let own = digest(&node.replica.keyspace);
        let (first, other) =
            *self.digests.entry(((entry.epoch, entry.leader), lsn)).or_insert((own, host));
        if own != first {
            let text =
                format!("n{host} differs from n{other} at record {lsn} of epoch {}", entry.epoch);
            self.fail("state is history", text);
        }
    }
}
