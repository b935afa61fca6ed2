//! Logs the shard's holdings, and deletes the keys of slots that it neither owns nor imports.

use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_cluster::sharding::SlotTable;
use trefoil_cluster::state::{FIRST_SHARD, SlotSet};
use trefoil_replica::sharding::{holdings_change, stored_holdings};
use trefoil_store::Keyspace;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::{StripeId, Writer, change_catalog, purge_step};

use crate::context::{Context, Gate};

/// How long one step stays inside the gate.
const SLICE: Duration = Duration::from_micros(500);

/// The progress of the purge under one routing table.
#[derive(Default)]
pub(crate) struct Purge {
    version: u64,
    /// The groups that are still to be checked. `None`: the holdings are not logged yet either.
    left: Option<SlotSet>,
    /// The slots that no running command can still take for owned.
    unreachable: SlotSet,
}

impl Purge {
    /// Does a slice of work under the table of this version. Returns whether to continue at once.
    pub(crate) fn step(&mut self, context: &Context, version: u64) -> io::Result<bool> {
        if std::mem::replace(&mut self.version, version) != version {
            self.left = None;
        }
        // Waiting for the gate would keep this thread from starting a migration.
        if self.left == Some(SlotSet::NONE) || !context.is_writable() {
            return Ok(false);
        }
        let foreign = context.table()?.foreign();
        if !foreign.without(self.unreachable).is_empty() {
            context.in_gate(Gate::Alone, |_, _| Ok(()))?;
        }
        self.unreachable = foreign;
        let keyspace = &context.replica.keyspace;
        context.in_gate(Gate::Write, |writer, table| {
            // A new shard's first holdings show that it has received the shared catalog.
            if stored_holdings(keyspace).is_some() || table.own == FIRST_SHARD {
                log_holdings(keyspace, writer, table);
            }
            let left = self.left.unwrap_or(foreign).without(SlotSet::ALL.without(table.foreign()));
            self.left = Some(purge_slice(keyspace, writer, left));
            Ok(())
        })?;
        thread::sleep(SLICE);
        Ok(true)
    }
}

/// Deletes keys of these slots for a short time, and returns the slots that may still have some.
pub(crate) fn purge_slice(keyspace: &Keyspace, writer: &mut Writer, slots: SlotSet) -> SlotSet {
    let (begun, mut empty) = (Instant::now(), SlotSet::NONE);
    for group in slots.groups() {
        for table in 0..TABLES {
            while purge_step(keyspace, writer, StripeId::new(table, group)) {
                if begun.elapsed() >= SLICE {
                    return slots.without(empty);
                }
            }
        }
        empty.insert(group);
    }
    SlotSet::NONE
}

/// Logs the holdings that follow from the table, unless the catalog has them.
pub(crate) fn log_holdings(keyspace: &Keyspace, writer: &mut Writer, table: &SlotTable) {
    let (stored, holdings) = (stored_holdings(keyspace), table.holdings());
    if stored == Some(holdings) {
        return;
    }
    let lost = stored.map_or(SlotSet::NONE, |stored| table.owned.without(stored.slots));
    let is_behind = stored.is_some_and(|stored| stored.last_import < holdings.last_import);
    if is_behind && !table.is_holding() && !lost.is_empty() {
        tracing::error!(
            "a forced failover has lost keys in slots {lost}; restore them from a backup"
        );
    }
    change_catalog(keyspace, writer, Namespace::Slots, &[holdings_change(Some(holdings))]);
}
