//! Searches the CRDT metadata for tombstones that can go during an outage, and writes the records
//! that purge them; see [`crate::crdt::Horizon`].

use super::restore::origin_of;
use crate::crdt::{CrdtState, Horizon, Purge};
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::record::Note;
use crate::record::codec::{TABLES, Table};
use crate::txn::{StripeId, Txn, Writer};

/// A step ends with the stripe in which it has looked at this many keys and cells.
pub const PURGE_VISITS_MAX: usize = 32 << 10;
/// A step writes at most this many records.
const PURGES_MAX: usize = 1 << 10;

/// The position of the search, which goes round all stripes of all tables.
#[derive(Clone, Copy, Default, Debug)]
pub struct PurgeCursor(usize);

/// The work of one step.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PurgeStep {
    /// The keys and cells that it has looked at.
    pub visited: usize,
    /// The records that it has written.
    pub purged: usize,
    /// It has been through all stripes.
    pub is_complete: bool,
}

/// Purges the next tombstones. The caller merges.
pub fn purge_tombstones(
    keyspace: &Keyspace,
    writer: &mut Writer,
    horizon: &Horizon,
    PurgeCursor(next): &mut PurgeCursor,
) -> PurgeStep {
    let mut step = PurgeStep::default();
    let Some(crdt) = keyspace.crdt() else { return step };
    let places = usize::from(TABLES) * STRIPES;
    for _ in 0..places {
        let (table, stripe) = ((*next / STRIPES) as Table, (*next % STRIPES) as u16);
        if keyspace.has_table(table) {
            purge_stripe(keyspace, crdt, writer, (table, stripe), horizon, &mut step);
        }
        if step.purged == PURGES_MAX {
            return step;
        }
        *next = (*next + 1) % places;
        if step.visited >= PURGE_VISITS_MAX {
            return step;
        }
    }
    PurgeStep { is_complete: true, ..step }
}

fn purge_stripe(
    keyspace: &Keyspace,
    crdt: &CrdtState,
    writer: &mut Writer,
    (table, stripe): (Table, u16),
    horizon: &Horizon,
    step: &mut PurgeStep,
) {
    let partition = crdt.partition_of(stripe.into());
    let keys = crdt.keys(table, stripe.into());
    if keys.known.is_empty() || keys.ahead.is_some() {
        return;
    }
    let (names, visited) = keys.known.tombstones(horizon, crdt.own.origin().in_shard(partition));
    drop(keys);
    step.visited += visited;
    if names.is_empty() || !keyspace.decides(stripe) {
        return;
    }
    let mut txn = Txn::several(keyspace, writer, 0, &mut vec![StripeId::new(table, stripe)]);
    txn.table = table;
    for name in &names {
        // A removal that can still be voided may yet bring its value back.
        if step.purged == PURGES_MAX || crdt.provisional.has_key(partition, (table, name)) {
            continue;
        }
        let key = keyspace.key(name);
        let (exists, origin) = (txn.look_up(&key).is_some(), origin_of(crdt, &key));
        let plan = txn.with_dots(crdt, &key, |dots| dots.plan_purge(exists, horizon, origin));
        if let Some(Purge { is_whole, rest }) = plan.flatten() {
            txn.log_own_delta(crdt, &key, true, |_, out| {
                Note::Purged { table, key: name, is_whole, rest: &rest.to_bytes() }.encode(out);
            });
            step.purged += 1;
        }
    }
    txn.commit();
}
