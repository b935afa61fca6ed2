//! Tasks that the peer thread gives to the log thread, such as truncating the log.
//!
//! A task runs after all earlier records are written. The caller must queue none until it is done.

use std::sync::{Arc, Mutex, PoisonError};

use trefoil_clock::{EpochEntry, Identity, Lsn};
use trefoil_log::EpochCause;

use crate::storage::recovery::Report;

/// An operation on the log other than appending.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// Durably starts a new epoch after the last record.
    BeginEpoch {
        /// The epoch.
        entry: EpochEntry,
        /// The reason for the new epoch.
        cause: EpochCause,
    },
    /// Archives and truncates the records after `to`.
    Cut {
        /// The last record to keep.
        to: Lsn,
        /// Some truncated records were applied, so the data must be reloaded.
        rebuild: bool,
    },
    /// Replaces the data and the log with a received snapshot.
    Install {
        /// The node's new identity.
        identity: Identity,
        /// The old files belong to another history, and are set aside instead of deleted.
        is_foreign: bool,
        /// The old data differs from the leader's, so its files are set aside too.
        is_repair: bool,
        /// The last record that the log has in common with the snapshot's history.
        fork: Lsn,
    },
    /// Sets the old files aside and starts an empty log under a new identity.
    Adopt {
        /// The node's new identity.
        identity: Identity,
    },
}

/// The result of a task.
#[derive(Debug)]
pub enum Outcome {
    /// The task succeeded.
    Done,
    /// The task succeeded and reloaded the data.
    Reloaded(Box<Report>),
    /// Nothing changed: the truncation requires reloading the data.
    NeedsRebuild,
    /// The disk has no room for the task, for this reason. The task can be repeated.
    NeedsRoom(String),
    /// The task failed. The node stops if the task had already changed anything.
    Failed(String),
}

/// A slot that receives a task's result.
#[derive(Clone, Default, Debug)]
pub struct Ticket(Arc<Mutex<Option<Outcome>>>);

impl Ticket {
    /// Takes the outcome, if there is one.
    #[must_use]
    pub fn take(&self) -> Option<Outcome> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Stores the result.
    pub fn tell(&self, outcome: Outcome) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(outcome);
    }
}
