//! Tasks that the peer thread gives to the log thread, such as truncating the log.
//!
//! A task runs after all earlier records are written. The caller must queue none until it is done.

use std::sync::{Arc, Mutex, PoisonError};

use trefoil_clock::{EpochEntry, Identity, Lsn};
use trefoil_log::EpochCause;

use crate::recovery::Report;

/// An operation on the log other than appending.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// Durably starts a new epoch after the last record.
    BeginEpoch {
        /// The epoch.
        entry: EpochEntry,
        /// Why it begins.
        cause: EpochCause,
    },
    /// Archives and truncates the records after `to`.
    Cut {
        /// The last record that stays.
        to: Lsn,
        /// Some of them were applied: the data is loaded anew.
        rebuild: bool,
    },
    /// The data and the log of this node are replaced by a snapshot that was received.
    Install {
        /// Who this node is from then on.
        identity: Identity,
        /// What there was belongs to another history, and is put aside.
        archive: bool,
    },
    /// An empty log gets another identity.
    Adopt {
        /// Who this node is from then on.
        identity: Identity,
    },
}

/// The result of a task.
#[derive(Debug)]
pub enum Outcome {
    /// It is done.
    Done,
    /// It is done, and the data was loaded anew.
    Reloaded(Box<Report>),
    /// Nothing changed: the truncation requires reloading the data.
    NeedsRebuild,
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
