//! Logs the shard's holdings, and deletes the keys of slots that it neither owns nor imports.
//!
//! A key is deleted only by the shard's leader, inside the gate, under a routing table by which the
//! shard does not own its slot, and after every command that ran under an older table has ended.

use trefoil_cluster::sharding::SlotTable;
use trefoil_cluster::state::{FIRST_SHARD, SlotSet};
use trefoil_store::Keyspace;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::{StripeId, Writer, purge_step};

use super::context::{Gate, SlotContext};
use super::holdings::{log_holdings, stored_holdings};
use super::wait::{Halt, IDLE_POLL_US};
use crate::peers::link::Now;

/// The records of deletions in one slice, which takes about half a millisecond.
const SLICE_RECORDS: usize = 8;
/// The pause after a slice, which leaves time to commands.
const PAUSE_US: u64 = 500;

/// The progress of the purge under one routing table.
#[derive(Default)]
pub(super) struct Purge {
    version: u64,
    /// The groups that are still to be checked. `None`: the holdings are not logged yet either.
    left: Option<SlotSet>,
    /// The slots that no running command can still take for owned.
    unreachable: SlotSet,
    /// The last step ran a slice, so the next one starts the pause.
    needs_pause: bool,
    resume_at_us: u64,
}

impl Purge {
    /// Does a slice of work, if there is any.
    pub(super) fn step(&mut self, context: &SlotContext, now: Now) -> Result<(), Halt> {
        if std::mem::take(&mut self.needs_pause) {
            self.resume_at_us = now.uptime_us + PAUSE_US;
        }
        if now.uptime_us < self.resume_at_us {
            return Err(Halt::Until(self.resume_at_us));
        }
        let version = context.replica.sharding.version();
        if std::mem::replace(&mut self.version, version) != version {
            self.left = None;
        }
        if self.left == Some(SlotSet::NONE) || !context.may_write(now) {
            return Err(Halt::Until(now.uptime_us + IDLE_POLL_US));
        }
        let foreign = context.table()?.foreign();
        if !foreign.without(self.unreachable).is_empty() {
            context.in_gate(now, Gate::Exclusive, |_, _| Ok(()))?;
        }
        self.unreachable = foreign;
        let keyspace = &context.replica.keyspace;
        let left = context.in_gate(now, Gate::Write, |writer, table| {
            // A new shard's first holdings show that it has received the shared catalog.
            if stored_holdings(keyspace).is_some() || table.own == FIRST_SHARD {
                log_holdings(keyspace, writer, table);
            }
            // The table may have been replaced since it was read above.
            let allowed = intersection(self.unreachable, table.foreign());
            let left = intersection(self.left.unwrap_or(SlotSet::ALL), allowed);
            Ok(purge_slice(keyspace, writer, table, left))
        })?;
        self.left = Some(left);
        self.needs_pause = true;
        Ok(())
    }
}

pub(super) fn intersection(a: SlotSet, b: SlotSet) -> SlotSet {
    a.without(SlotSet::ALL.without(b))
}

/// Deletes some keys of these slots, and returns the slots that may still have any. `table` is the
/// one that the gate has passed to the caller.
pub(super) fn purge_slice(
    keyspace: &Keyspace,
    writer: &mut Writer,
    table: &SlotTable,
    slots: SlotSet,
) -> SlotSet {
    assert!(intersection(slots, table.owned).is_empty(), "purging owned slots: {slots}");
    // A sealed import holds slots that the shard does not own yet.
    let held = table.holdings().slots;
    assert!(intersection(slots, held).is_empty(), "purging imported slots: {slots}");
    let (mut records, mut empty) = (0, SlotSet::NONE);
    for group in slots.groups() {
        for db_table in 0..TABLES {
            while purge_step(keyspace, writer, StripeId::new(db_table, group)) {
                records += 1;
                if records == SLICE_RECORDS {
                    return slots.without(empty);
                }
            }
        }
        empty.insert(group);
    }
    SlotSet::NONE
}
