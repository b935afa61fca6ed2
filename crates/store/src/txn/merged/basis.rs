//! Relates what a transaction sends and writes to the provisional records that it has seen, so that
//! a void one leaves no trace in either (ADR 76).

use trefoil_clock::Shards;

use crate::crdt::{Alert, Basis, CrdtState, DotMap, Validity};
use crate::entry::Entry;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::Effect;
use crate::txn::{Mode, Txn};

use super::Reach;

impl Keyspace {
    /// Whether a message or an event may be sent.
    #[inline]
    #[must_use]
    pub fn validity(&self, basis: Basis) -> Validity {
        match self.provisional() {
            Some(provisional) if basis != Basis::Final => provisional.validity(basis),
            _ => Validity::Valid,
        }
    }

    /// Counts the conflicts that have waited for a provisional record.
    pub fn release_alerts(&self) {
        self.crdt().into_iter().for_each(CrdtState::release_alerts);
    }
}

impl Txn<'_> {
    /// The basis of the messages and events of the commands so far.
    #[must_use]
    pub fn basis(&self) -> Basis {
        let Some(crdt) = self.keyspace.crdt() else { return Basis::Final };
        if let Some(stamp) = self.stamp {
            return if self.provisional.is_empty() {
                Basis::Final
            } else {
                Basis::Record(stamp.lsn)
            };
        }
        // Its client is answered without the primary, so its messages are owed whatever it read.
        if self.writer.lacks_majority {
            return Basis::Final;
        }
        let mut partitions = Shards::NONE;
        if self.exclusive {
            partitions = crdt.provisional.unconfirmed();
        }
        for id in self.held_stripes() {
            // A tainted write stays listed, so this includes every stripe with a wrong key.
            if crdt.provisional.is_listed(id.stripe) {
                partitions = partitions.with(crdt.partition_of(id.stripe.into()).into());
            }
        }
        if partitions.is_empty() {
            return Basis::Final;
        }
        Basis::Read(self.keyspace.sequencer().last_lsn(), partitions)
    }

    /// Reports a finding of the open record.
    pub(in crate::txn) fn raise(&self, alert: Alert) {
        let Some(crdt) = self.keyspace.crdt() else { return };
        let lsn = self.stamp.map_or_else(|| self.keyspace.sequencer().last_lsn(), |it| it.lsn);
        crdt.raise(lsn, alert);
    }

    /// Whether an effect that creates its key must only add to it elsewhere.
    ///
    /// A creation normally replaces all that its writer has seen. If a provisional LPOP has emptied
    /// a list, and an RPUSH with `w 1` creates it again, that would remove the popped job even if
    /// the LPOP is voided. If the LPOP stands, it has removed the job itself.
    #[inline]
    pub(super) fn creates_in_part(
        &mut self,
        crdt: &CrdtState,
        stripe: usize,
        effect: &Effect<'_>,
        reach: &Reach<'_>,
    ) -> bool {
        let only_adds = match *effect {
            Effect::Edit { edits, creates: true, .. } => {
                edits.kind() == Kind::STREAM || !matches!(edits.kind(), Kind::Other(_))
            }
            Effect::PutString { creates: true, .. } => !reach.added.is_empty(),
            _ => false,
        };
        let Some((table, key)) = effect.key().filter(|_| only_adds) else { return false };
        // A script's effects are noted at its end, when it may have selected another table.
        let selected = std::mem::replace(&mut self.table, table);
        let is_partial = self.outlives_listed(crdt, stripe, key) && self.may_be_partial(crdt, key);
        self.table = selected;
        is_partial
    }

    /// Whether removing a collection's last element must remove only that element elsewhere. A
    /// voided pop may return another one.
    pub(in crate::txn) fn empties_in_part(&mut self, key: &Key<'_>, entry: Entry) -> bool {
        let Some(crdt) = self.keyspace.crdt() else { return false };
        // Only a whole delete ends a deadline on all replicas.
        matches!(self.mode, Mode::Serving)
            && self.outlives_listed(crdt, key.stripe(), key.bytes())
            && entry.deadline().is_none()
            && self.may_be_partial(crdt, key.bytes())
    }

    /// An expiry leaves its deadline in the metadata, where only a whole write ends it.
    #[cold]
    fn may_be_partial(&mut self, crdt: &CrdtState, key: &[u8]) -> bool {
        let has_expiry = |dots: &DotMap| dots.expired.ends().len() > 0;
        self.with_dots(crdt, &self.keyspace.key(key), has_expiry) != Some(true)
    }
}
