//! Keeps a state transfer from spreading the sender's tainted keys to a replica with clean ones.

use std::collections::BTreeSet;

use trefoil_clock::{Dot, RegionId, ShardId, VersionVector};
use trefoil_store::txn::ProvisionalStripe;

use super::Primaries;
use crate::leaderless::Membership;

/// A stripe of a state transfer that has provisional writes.
#[derive(Clone, Copy)]
pub struct Transferred<'t> {
    /// The peer whose state it is.
    pub sender: RegionId,
    /// The stripe's partition.
    pub partition: ShardId,
    /// The sender's version vector.
    pub clock: &'t VersionVector,
    /// The receiver has never had the partition.
    pub is_new: bool,
    /// The stripe.
    pub stripe: &'t ProvisionalStripe<'t>,
}

/// What a replica does with such a stripe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Screened {
    /// It merges the stripe.
    Merge,
    /// It merges this note instead, which leaves some keys as they are.
    MergeInstead(Vec<u8>),
    /// It needs more records from other replicas first.
    Wait,
}

impl Primaries {
    /// Decides about a stripe. `own` is this replica's version vector in its partition.
    pub fn screen(
        &mut self,
        members: &Membership,
        Transferred { sender, partition, clock, is_new, stripe }: Transferred<'_>,
        own: &VersionVector,
    ) -> Screened {
        // A new replica has no clean state to keep. It corrects the keys like any other, and does
        // not wait for its donor, whose last resort may be waiting for it.
        let Some(lineage) = self.decisions.lineage(partition).filter(|_| !is_new) else {
            return Screened::Merge;
        };
        let wrong = Vec::from_iter(stripe.writes().iter().filter(|it| lineage.taints(it)));
        let wrong_dots = BTreeSet::from_iter(wrong.iter().map(|it| it.part.dot));
        // Leaving out a key with a new valid value would lose that, so it becomes tainted here.
        let is_valid_and_new = |dot| !own.covers(dot) && !wrong_dots.contains(&dot);
        let mut left_out = BTreeSet::from_iter(wrong.iter().map(|it| &*it.key.1));
        left_out.retain(|key| !stripe.dots_of(key).any(is_valid_and_new));
        if left_out.is_empty() {
            return Screened::Merge;
        }
        // A removal leaves no dot, so the other members' records must be here before their keys are
        // left out. That cannot hold for a member that is gone, nor for one whose own transfer has
        // to wait: if X and Y were cut off together and have each other's records, each would wait
        // for the other.
        let clock = clock.within(partition.into());
        let is_senders = |end: &Dot| end.origin.region() == sender;
        let is_awaited = |end: Dot| {
            !own.covers(end)
                && !is_senders(&end)
                && !members.is_gone(end.origin.region())
                && !self.held_transfers.covers(end)
        };
        if clock.ends().any(is_awaited) || !lineage.is_reached_by(own) {
            clock.ends().filter(is_senders).for_each(|end| self.held_transfers.advance(end));
            return Screened::Wait;
        }
        Screened::MergeInstead(stripe.without(&left_out, own))
    }
}
