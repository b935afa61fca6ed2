//! Active expiry: deletes keys, and fields of hashes, whose deadline has passed though nobody asks for them.
//!
//! A cursor walks the index of deadlines, a bucket at a time; each expired key is deleted by a
//! transaction of its own, so that a follower and a replay see when. How long a step may take is
//! the caller's decision: it calls again while the answers say that it is worth it. Where expired keys
//! are only hidden (on a follower, during a pause) there is nothing to do. In the merging modes, a key
//! also stays hidden until its shard's [limit](crate::crdt::ExpiryLimit) allows the delete.

use crate::entry::Entry;
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::record::codec::TABLES;
use crate::stripe::place_of;
use crate::txn::{EXPIRED_PER_STEP, Txn, Writer};

/// Where the walk stands. Every worker walks its own share of stripes.
#[derive(Clone, Default, Debug)]
pub struct ExpiryCursor {
    table: u8,
    stripe: u16,
    place: u64,
}

/// What a step found.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ExpiryStep {
    /// Keys with a deadline that were looked at.
    pub looked_at: usize,
    /// Keys, and fields of hashes, that were deleted.
    pub deleted: usize,
    /// The walk came to the end and starts again.
    pub wrapped: bool,
}

/// Looks at one bucket of the index of deadlines and deletes what has expired in it; the walk stays there as long as a
/// hash has more expired fields than go in one transaction. `share` and `shares`: this walk visits every stripe whose
/// number is `share` modulo `shares`.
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
        || !keyspace.decides(cursor.stripe)
        || writer.hides(cursor.stripe)
        || writer.frozen.contains(&cursor.stripe)
        || keyspace.sum(|tally| tally.timed(cursor.table)) == 0
    {
        step.wrapped = cursor.skip(keyspace, share, shares);
        return step;
    }
    let limits = keyspace.expiry_limits();
    let shard = keyspace.shard_of(cursor.stripe.into());
    let mut expired: Vec<(Vec<u8>, u64)> = Vec::new();
    let next = {
        let held = keyspace.hold(cursor.table, cursor.stripe);
        held.state().deadlines.visit_bucket(cursor.place, place_of(keyspace.hasher()), |pointer| {
            step.looked_at += 1;
            let entry = Entry::from_pointer(pointer);
            let first = entry.deadline().into_iter().chain(entry.soonest()).min();
            let Some(first) = first.filter(|ms| *ms <= writer.now_ms) else { return };
            limits.inspect(|limits| limits.on_expired_key());
            let confirmed_ms =
                limits.map_or(u64::MAX, |it| it.confirmed_ms(shard, entry.version()));
            if first <= confirmed_ms {
                expired.push((entry.key().to_vec(), confirmed_ms));
            }
        })
    };
    let mut is_left = false;
    for (bytes, confirmed_ms) in expired {
        writer.confirmed_ms = confirmed_ms;
        let key = keyspace.key(&bytes);
        let mut txn = Txn::single_in_table(keyspace, writer, cursor.table, &key);
        // The key may have been renewed meanwhile.
        let deleted = txn.delete_expired(&key);
        txn.commit();
        writer.confirmed_ms = u64::MAX;
        step.deleted += deleted;
        is_left |= deleted == EXPIRED_PER_STEP;
    }
    if is_left {
        return step;
    }
    match next {
        Some(place) => cursor.place = place,
        None => step.wrapped = cursor.next_stripe(shares, share),
    }
    step
}

impl ExpiryCursor {
    /// Skips a stripe that is not ours, or a table that has nothing to expire.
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
