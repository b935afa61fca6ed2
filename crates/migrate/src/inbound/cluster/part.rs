//! Confines one link to its slots: which commands it applies, and what a flush deletes.

use std::io;
use std::ops::Range;

use trefoil_store::record::codec::TABLES;
use trefoil_store::walk::cursor_of_slot;

use super::plan::{Plan, position_name};
use crate::command::Command;
use crate::error::{Fault, quoted};
use crate::files::Event;
use crate::inbound::ingest::Ingest;
use crate::replay::keys_of;
use crate::topology::Primary;

/// One link of a plan.
#[derive(Clone, Copy)]
pub(in crate::inbound) struct Part<'p> {
    pub(in crate::inbound) plan: &'p Plan,
    pub(in crate::inbound) index: usize,
}

impl<'p> Part<'p> {
    pub(in crate::inbound) fn primary(self) -> &'p Primary {
        &self.plan.primaries[self.index]
    }

    pub(in crate::inbound) fn position_name(self) -> Vec<u8> {
        position_name(self.index)
    }

    /// Whether the link has to apply a command. All keys of a command are in one slot.
    pub(in crate::inbound) fn concerns(self, command: &Command) -> bool {
        if command.is(0, "cluster") {
            // These only tell replicas about a migration. Its keys come and go by other commands.
            return !command.is(1, "setslot") && !command.is(1, "syncslots");
        }
        let is_message = command.is(0, "publish") || command.is(0, "spublish");
        let key = if is_message { command.arg(1) } else { keys_of(command).next() };
        key.is_none_or(|key| self.primary().slots.has_key(key))
    }

    /// Whether a command changes keys that it does not name.
    pub(in crate::inbound) fn is_sweeping(command: &Command) -> bool {
        let names = ["flushall", "flushdb", "swapdb", "cluster", "sflush", "trimslots"];
        names.iter().any(|name| command.is(0, name))
    }

    /// Applies a transaction that has a sweeping command. It may take several batches.
    pub(in crate::inbound) fn apply_sweeping(
        self,
        ingest: &mut Ingest<'_>,
        commands: &[Command],
    ) -> Result<(), Fault> {
        for command in commands {
            if command.is(0, "flushall") {
                self.clear(ingest, 0..TABLES, &mut || ())?;
            } else if command.is(0, "flushdb") {
                let db = command.db.min(TABLES.into()) as u8;
                self.clear(ingest, db..TABLES.min(db + 1), &mut || ())?;
            } else if Part::is_sweeping(command) {
                let name = quoted(command.arg(0).unwrap_or_default());
                return Err(
                    io::Error::other(format!("it ran {name}, which needs a full sync")).into()
                );
            } else {
                ingest.replayer.apply(Event::Transaction(std::slice::from_ref(command)))?;
            }
        }
        Ok(())
    }

    /// Deletes the keys of the link's slots, and leaves a batch open.
    pub(in crate::inbound) fn clear(
        self,
        ingest: &mut Ingest<'_>,
        databases: Range<u8>,
        keep_alive: &mut impl FnMut(),
    ) -> io::Result<()> {
        let (keyspace, slots) = (&ingest.context.replica.keyspace, &self.primary().slots);
        let ranges = slots.ranges();
        for db in databases.filter(|&db| keyspace.len(db) > 0) {
            for range in &ranges {
                let (mut cursor, end) =
                    (cursor_of_slot(*range.start()), cursor_of_slot(range.end() + 1));
                loop {
                    if ingest.is_full() {
                        ingest.release();
                        keep_alive();
                    }
                    ingest.acquire()?;
                    cursor = ingest.replayer.delete_some(db, cursor, |key| slots.has_key(key));
                    if cursor == 0 || cursor >= end {
                        break;
                    }
                }
            }
        }
        ingest.acquire()
    }
}
