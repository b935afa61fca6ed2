//! Anti-entropy by state transfer: sends the keyspace, stripe by stripe, when the log can't serve.
//!
//! Stripes are sampled beside commands. A sample is sent only once no failover can lose its writes,
//! because the receiver could not return them as records.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, Shards, VersionVector};
use trefoil_replication::multi_leader::TransferPlan;
use trefoil_store::crdt::{Handler, clock_to_bytes};
use trefoil_store::key::STRIPES;
use trefoil_store::record::Note;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::encode_stripe_state;

use crate::replica::Replica;

/// The sending side of one transfer.
pub(super) struct StateTransfer {
    shards: Shards,
    /// See [`TransferPlan::new`].
    new: Shards,
    /// The version vector at the start, from which the log stream continues.
    clock: VersionVector,
    next_stripe: u16,
    /// A sample, and the newest record that it may include.
    sampled: Option<(Lsn, Vec<u8>)>,
    /// The target size of a sample in bytes.
    batch_len: usize,
}

/// The result of one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sent {
    All,
    Part,
    /// Waiting for the exclusive gate, or for the sample to become durable.
    Nothing,
}

impl StateTransfer {
    pub(super) fn new(
        replica: &Replica,
        TransferPlan { shards, new }: TransferPlan,
        batch_len: usize,
    ) -> Self {
        let shards = shards.among(served(replica));
        let clock = replica.keyspace.clock_within(shards);
        StateTransfer { shards, new, clock, next_stripe: 0, sampled: None, batch_len }
    }

    pub(super) fn shards(&self) -> Shards {
        self.shards
    }

    pub(super) fn clock(&self) -> &VersionVector {
        &self.clock
    }

    /// Appends the next sample to `out` if it includes only `durable` records.
    pub(super) fn read(&mut self, replica: &Replica, durable: Lsn, out: &mut Vec<u8>) -> Sent {
        if self.sampled.is_none() {
            self.sampled = self.sample(replica);
        }
        let Some((_, bytes)) = self.sampled.take_if(|(last, _)| *last <= durable) else {
            return Sent::Nothing;
        };
        out.extend_from_slice(&bytes);
        if usize::from(self.next_stripe) < STRIPES {
            return Sent::Part;
        }
        if let Some(Handler { set_by: Some(dot), name, source, .. }) = replica.keyspace.handler() {
            Note::Handler { dot, name: &name, source: &source }.encode(out);
        }
        if is_planted(Defect::TransferClaimsItsEnd) {
            self.clock = replica.keyspace.clock_within(self.shards);
        }
        Note::Holds { clock: &clock_to_bytes(&self.clock) }.encode(out);
        Sent::All
    }

    /// Samples the next stripes, or returns `None` if the exclusive gate is taken.
    fn sample(&mut self, replica: &Replica) -> Option<(Lsn, Vec<u8>)> {
        assert!(usize::from(self.next_stripe) < STRIPES, "a finished transfer is not sampled");
        let merging = &replica.merging;
        merging.with_shared_gate(replica, || {
            // Shards dropped since the start must come from their other replicas.
            self.shards = self.shards.among(served(replica));
            self.clock = self.clock.within(self.shards);
            let (mut last, mut bytes) = (replica.keyspace.sequencer().last_lsn(), Vec::new());
            while usize::from(self.next_stripe) < STRIPES && bytes.len() < self.batch_len {
                let shard = replica.keyspace.shard_of(self.next_stripe.into());
                let (is_sent, is_new) = (self.shards.has(shard), self.new.has(shard));
                // Empty tables are sent too, because they convey deletions.
                let tables =
                    (0..TABLES).filter(|table| !is_new || replica.keyspace.has_table(*table));
                for table in tables.filter(|_| is_sent) {
                    let place = (table, self.next_stripe);
                    last = encode_stripe_state(&replica.keyspace, place, is_new, &mut bytes);
                }
                self.next_stripe += 1;
            }
            if usize::from(self.next_stripe) == STRIPES {
                replica.keyspace.catalog().encode(&mut bytes);
                last = replica.keyspace.sequencer().last_lsn();
            }
            (last, bytes)
        })
    }
}

/// Only a shard's replica can transfer it: a missing key means a deleted key.
pub(super) fn served(replica: &Replica) -> Shards {
    let holdings = replica.keyspace.holdings();
    holdings.map_or(Shards::ALL, |holdings| holdings.serves.with(Shards::COMMON))
}
