//! Holds back the alerts about keys that a void record may have written (ADR 76).
//!
//! A merge often finds such a conflict before the lineage arrives that voids one of its sides. So
//! it counts only once the merge's record is confirmed, and only if the key was right.

use std::collections::VecDeque;

use trefoil_clock::{Lsn, Shards};

use super::{Conflict, Conflicts, HEAD_BYTES};
use crate::crdt::{CrdtState, KeyHistory, KeyName};
use crate::key::stripe_of_key;
use crate::record::codec::Table;

/// A finding of a merge.
#[expect(clippy::large_enum_variant, reason = "nearly every alert is a conflict")]
pub(crate) enum Alert {
    Conflict(Conflict),
    /// Stream entries that a reader has missed.
    LateEntries {
        key: KeyName,
        count: u64,
        found_ms: u64,
    },
}

/// The alerts that wait, each with the local record that has raised it.
#[derive(Default)]
pub(super) struct HeldAlerts {
    queue: VecDeque<(Lsn, Alert)>,
    /// Above [`Conflicts::BYTES_MAX`], the oldest alerts stop waiting.
    bytes: usize,
    /// The last record whose conflicts were logged, and their number.
    logged: (Lsn, usize),
}

impl Alert {
    fn key(&self) -> (Table, &[u8]) {
        match self {
            Alert::Conflict(it) => (it.table, &it.key),
            Alert::LateEntries { key: (table, key), .. } => (*table, key),
        }
    }

    fn size(&self) -> usize {
        match self {
            Alert::Conflict(it) => it.size(),
            Alert::LateEntries { key: (_, key), .. } => HEAD_BYTES + key.len(),
        }
    }
}

impl Conflicts {
    fn log(&mut self, lsn: Lsn, alert: Alert) {
        match alert {
            Alert::Conflict(conflict) => {
                let own = if self.held.logged.0 == lsn { self.held.logged.1 } else { 0 };
                self.held.logged = (lsn, own + usize::from(self.add_new(conflict, own)));
            }
            Alert::LateEntries { key: (table, key), count, found_ms } => {
                self.duplicates.add_late_entries((table, &key), count, found_ms);
            }
        }
    }
}

impl CrdtState {
    /// Logs an alert that the local record `lsn` has raised, now or once that is confirmed.
    pub(crate) fn raise(&self, lsn: Lsn, alert: Alert) {
        // A wrong key has a listed write, or its correction is in the history.
        let is_listed = self.provisional.is_listed(stripe_of_key(alert.key().1) as u16);
        if !is_listed && self.provisional.undone().is_empty() {
            return self.conflicts().log(lsn, alert);
        }
        let mut conflicts = self.conflicts();
        if is_listed {
            conflicts.held.bytes += alert.size();
            conflicts.held.queue.push_back((lsn, alert));
            self.release_into(&mut conflicts);
        } else {
            self.log_unless_void(&mut conflicts, lsn, alert);
        }
    }

    /// Logs or drops the held alerts whose records are confirmed.
    pub(crate) fn release_alerts(&self) {
        self.release_into(&mut self.conflicts());
    }

    fn release_into(&self, conflicts: &mut Conflicts) {
        while let Some(&(lsn, _)) = conflicts.held.queue.front() {
            let is_full = conflicts.held.bytes > Conflicts::BYTES_MAX;
            if !is_full && self.provisional.confirmed(Shards::ALL) < lsn {
                return;
            }
            let (_, alert) = conflicts.held.queue.pop_front().expect("it has a front");
            conflicts.held.bytes -= alert.size();
            self.log_unless_void(conflicts, lsn, alert);
        }
    }

    fn log_unless_void(&self, conflicts: &mut Conflicts, lsn: Lsn, alert: Alert) {
        if self.provisional.undone().history(alert.key(), lsn) != KeyHistory::Wrong {
            conflicts.log(lsn, alert);
        }
    }
}
