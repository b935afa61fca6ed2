//! Opening a link: what the receiver requests, and whether the sender starts with a state transfer.

use trefoil_clock::{Dot, Hlc, Origin, RegionId, ShardId, Shards, VersionVector};
use trefoil_wire::peer::Subscribe;

use super::Refusal;

/// The part of a peer's log that a receiver requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// The receiver's current origin, whose records are never sent back.
    pub origin: Origin,
    /// A bit for each member whose records the sender includes in full.
    pub relays: u64,
    /// The subscribed shards.
    pub shards: Shards,
    /// The subscribed shards that the receiver serves.
    pub serves: Shards,
    /// The subscribed shards that the receiver is importing.
    pub takes: Shards,
    /// How often the receiver had dropped a shard. The next drop invalidates the subscription.
    pub departures: u64,
}

impl Subscription {
    /// Whether this subscription equals `now`, except that it may relay more members.
    #[must_use]
    pub fn includes(self, now: Subscription) -> bool {
        now.relays & !self.relays == 0 && self == Subscription { relays: self.relays, ..now }
    }
}

/// Widens the subscription when causal delivery stalls: first the sender relays all members'
/// records, and after a second stall it transfers its state.
#[derive(Default)]
pub struct Escalation {
    stalls: u32,
    needs_state: bool,
}

impl Escalation {
    /// A link was closed because dependencies did not arrive.
    pub fn on_stall(&mut self) {
        self.stalls += 1;
    }

    /// A link was closed at a record whose result only a state transfer can bring.
    pub fn on_missing_state(&mut self) {
        self.needs_state = true;
    }

    /// Whether the sender is asked to relay all members' records.
    #[must_use]
    pub fn relays_all(&self) -> bool {
        self.stalls > 0
    }

    /// Whether the next link starts with a state transfer.
    #[must_use]
    pub fn wants_state(&self) -> bool {
        self.stalls > 1 || self.needs_state
    }
}

/// The shards of a state transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransferPlan {
    /// The shards to transfer.
    pub shards: Shards,
    /// The shards in which the receiver is new, and so may lack even causally stable writes.
    pub new: Shards,
}

/// The sender's state when a subscription arrives.
pub struct SenderView<'v> {
    /// The sender's version vector.
    pub clock: &'v VersionVector,
    /// The records that all replicas have acknowledged, in the shards that the receiver serves.
    pub acknowledged: &'v VersionVector,
    /// Whether `n` is set.
    pub is_sharded: bool,
    /// Whether the data is much smaller than the log that the receiver lacks.
    pub is_state_smaller: bool,
}

impl SenderView<'_> {
    /// Accepts a receiver with version vector `theirs`, and plans the initial transfer, if any.
    ///
    /// # Errors
    /// The receiver has lost records, so its next writes would claim a false causal history.
    pub fn on_subscribe(
        &self,
        listen: &Subscribe<'_>,
        theirs: &VersionVector,
    ) -> Result<Option<TransferPlan>, Refusal> {
        let [shards, serves, takes] =
            [listen.shards, listen.serves, listen.acquiring].map(Shards::of_bits);
        let is_its = |end: Dot| end.origin.region() == listen.region;
        // Records of its current epoch may have arrived since it subscribed, but no later ones.
        let is_reused = |end: Dot| is_its(end) && end.origin.epoch() > listen.origin.epoch();
        let mut at_subscription = VersionVector::default();
        for end in self.clock.ends() {
            let is_since = end.origin == listen.origin && theirs.end(end.origin) > Hlc(0);
            let stamp = if is_since { end.stamp.min(theirs.end(end.origin)) } else { end.stamp };
            at_subscription.advance(Dot { stamp, ..end });
        }
        let is_new = serves == Shards::COMMON
            || (listen.wants_state && is_newcomer(listen.region, theirs, &at_subscription));
        if self.clock.within(serves).ends().any(is_reused)
            || (!is_new && !theirs.includes(self.acknowledged))
        {
            return Err(Refusal::LostData);
        }
        if listen.wants_state || self.is_state_smaller {
            return Ok(Some(TransferPlan {
                shards,
                new: if is_new { Shards::ALL } else { takes },
            }));
        }
        let is_empty = |shard: &ShardId| theirs.within((*shard).into()).ends().len() == 0;
        let mut new: Shards = takes.iter().filter(is_empty).collect();
        if self.is_sharded && serves == Shards::COMMON && theirs.ends().all(is_its) {
            // The common shard is tiny, but its records are scattered over the whole log.
            new = new.with(Shards::COMMON);
        }
        Ok((!new.is_empty()).then_some(TransferPlan { shards: new, new }))
    }
}

/// Whether `peer` has received nothing yet. Unlike a peer that lost its disk, a newcomer still has
/// all of its own records that are `local`.
pub(super) fn is_newcomer(peer: RegionId, theirs: &VersionVector, local: &VersionVector) -> bool {
    let is_its = |end: &Dot| end.origin.region() == peer;
    theirs.ends().all(|end| is_its(&end))
        && local.ends().filter(is_its).all(|end| theirs.ends().any(|own| own == end))
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Epoch;

    use super::*;

    #[test]
    fn a_newcomer_may_write_while_its_subscription_travels() {
        let (region, other) = (RegionId(1), Origin::of_region(RegionId(0), Epoch(1)));
        let origin = Origin::of_region(region, Epoch(1));
        let clock = |ends: &[(Origin, u64)]| {
            let mut clock = VersionVector::default();
            for &(origin, stamp) in ends {
                clock.advance(Dot { stamp: Hlc(stamp), origin });
            }
            clock
        };
        let all = Shards::ALL.bits();
        let listen = Subscribe {
            region,
            origin,
            relays: 0,
            shards: all,
            serves: all,
            acquiring: 0,
            copies: 0,
            wants_state: true,
            names: &[],
            clock: &[],
        };
        let sender = SenderView {
            clock: &clock(&[(other, 5), (origin, 8)]),
            acknowledged: &clock(&[(other, 5)]),
            is_sharded: false,
            is_state_smaller: false,
        };
        let everything = TransferPlan { shards: Shards::ALL, new: Shards::ALL };
        assert_eq!(sender.on_subscribe(&listen, &clock(&[(origin, 7)])), Ok(Some(everything)));
        assert_eq!(sender.on_subscribe(&listen, &clock(&[])), Err(Refusal::LostData));
    }
}
