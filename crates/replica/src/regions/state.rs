//! Telling another region all that is here, stripe by stripe: for who lacks what the log does not hold any more, or more of it than
//! there is.
//!
//! What is told is sampled beside commands and waits until no failover takes it back: whoever has it could not give
//! it back as records.

use trefoil_clock::{Lsn, Shards, VersionVector};
use trefoil_store::crdt::{Handler, clock_to_bytes};
use trefoil_store::key::STRIPES;
use trefoil_store::record::Note;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::tell_stripe;

use crate::replica::Replica;

/// See the module.
pub(super) struct StateTeller {
    /// What is told of.
    shards: Shards,
    /// Whoever hears it does not count there yet: of what all others know he may know nothing.
    new: Shards,
    /// What was held when it began: the log goes on from there.
    clock: VersionVector,
    next_stripe: u16,
    /// What was sampled, and the last record that it has.
    sampled: Option<(Lsn, Vec<u8>)>,
    /// So many bytes are sampled before they are told, about.
    pub(super) batch_len: usize,
}

/// How far it has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Told {
    /// All is told.
    All,
    /// There is more.
    Part,
    /// What is next waits: for a gate, or until it is kept.
    Nothing,
}

impl StateTeller {
    pub(super) fn new(node: &Replica, (shards, new): (Shards, Shards), batch_len: usize) -> Self {
        let shards = shards.among(served(node));
        let clock = node.keyspace.clock_within(shards);
        StateTeller { shards, new, clock, next_stripe: 0, sampled: None, batch_len }
    }

    /// What is told of.
    pub(super) fn shards(&self) -> Shards {
        self.shards
    }

    /// What whoever has heard all of it holds.
    pub(super) fn clock(&self) -> &VersionVector {
        &self.clock
    }

    /// Tells on; no record up to `kept` is ever lost.
    pub(super) fn read(&mut self, node: &Replica, kept: Lsn, out: &mut Vec<u8>) -> Told {
        if self.sampled.is_none() {
            self.sampled = self.sample(node);
        }
        let Some((_, told)) = self.sampled.take_if(|(last, _)| *last <= kept) else {
            return Told::Nothing;
        };
        out.extend_from_slice(&told);
        if usize::from(self.next_stripe) < STRIPES {
            return Told::Part;
        }
        if let Some(Handler { set_by: Some(dot), name, source, .. }) = node.keyspace.handler() {
            Note::Handler { dot, name: &name, source: &source }.encode(out);
        }
        Note::Holds { clock: &clock_to_bytes(&self.clock) }.encode(out);
        Told::All
    }

    /// Takes some stripes in. None: somebody is alone with the data.
    fn sample(&mut self, node: &Replica) -> Option<(Lsn, Vec<u8>)> {
        let regions = node.regions.as_ref()?;
        regions.inside(node, || {
            // What was let go meanwhile is told by those who have it.
            self.shards = self.shards.among(served(node));
            self.clock = self.clock.within(self.shards);
            let (mut last, mut told) = (node.keyspace.sequencer().last_lsn(), Vec::new());
            while usize::from(self.next_stripe) < STRIPES && told.len() < self.batch_len {
                let shard = node.keyspace.shard_of(self.next_stripe.into());
                let (is_told, is_new) = (self.shards.has(shard), self.new.has(shard));
                // Of what is empty here somebody else may have something that is gone.
                let tables = (0..TABLES).filter(|table| !is_new || node.keyspace.has_table(*table));
                for table in tables.filter(|_| is_told) {
                    let place = (table, self.next_stripe);
                    last = tell_stripe(&node.keyspace, place, is_new, &mut told);
                }
                self.next_stripe += 1;
            }
            if usize::from(self.next_stripe) == STRIPES {
                node.keyspace.catalog().encode(&mut told);
                last = node.keyspace.sequencer().last_lsn();
            }
            (last, told)
        })
    }
}

/// What may be told of: who does not have something can't tell that it is gone.
pub(super) fn served(node: &Replica) -> Shards {
    let holdings = node.keyspace.holdings();
    holdings.map_or(Shards::ALL, |holdings| holdings.serves.with(Shards::COMMON))
}
