//! Keeps void records out of the feed, and the values that include one (ADR 76).
//!
//! From a key's first void record to its correction, the log's effects describe a wrong value. The
//! void records are dropped, and every other one is replaced with a copy of the key.

use trefoil_clock::Lsn;
use trefoil_store::crdt::{KeyHistory, Provisional, Undone};
use trefoil_store::record::Effect;
use trefoil_store::record::codec::Table;

use super::Fetch;
use crate::feed::changes::FeedError;

impl<'f> Fetch<'f, '_> {
    /// The history of corrections, unless it is empty.
    #[inline]
    pub(super) fn undone(&self) -> Option<&'f Undone> {
        self.replica.keyspace.provisional().map(Provisional::undone).filter(|it| !it.is_empty())
    }

    /// Whether the consumer may have a copy that includes the next record.
    pub(super) fn has_newer_copy(&self) -> bool {
        self.part.causal.as_ref().is_some_and(|it| !it.complete.includes(&it.seen))
    }

    /// Whether the current record is void. A state transfer has valid writes beside void ones.
    pub(super) fn is_void(&self, cause: &str) -> bool {
        self.undone().is_some_and(|undone| cause != "sync" && undone.is_void(self.lsn))
    }

    /// Whether a copy of a key must replace the current record's effects on it.
    pub(super) fn needs_copy(&self, key: (Table, &[u8]), cause: &str) -> bool {
        match self.undone().map(|undone| undone.history(key, self.lsn)) {
            None | Some(KeyHistory::Intact) => false,
            Some(KeyHistory::Wrong) => true,
            // An earlier batch has sent a copy, and an RPUSH that it includes must not follow it.
            Some(KeyHistory::Corrected) => self.is_behind_copy || cause == "sync",
        }
    }

    /// Notes that the consumer gets a corrected key as of record `lsn`.
    pub(super) fn on_copied(&self, key: (Table, &[u8]), lsn: Lsn) {
        self.undone().into_iter().for_each(|undone| undone.keep_until(key, lsn));
    }

    /// Visits the original effects of a remote record. They count even if they have changed nothing
    /// in a wrong value: a DEL of a key that a void record had deleted, or a skipped valid record.
    pub(super) fn on_wrong_keys(&mut self, mut effects: &[u8]) -> Result<(), FeedError> {
        let Some(undone) = self.undone().filter(|it| !it.is_void(self.lsn)) else { return Ok(()) };
        while !effects.is_empty() {
            let effect = Effect::decode(&mut effects)?;
            if effect.key().is_some_and(|key| undone.history(key, self.lsn) == KeyHistory::Wrong) {
                self.on_effect(&effect, "sync")?;
            }
        }
        Ok(())
    }

    /// Fails if a copy may show a void record. Call it once the copies' records are confirmed.
    pub(super) fn check_copies(&self) -> Result<(), FeedError> {
        if self.has_copies && self.replica.corrections() != self.corrections {
            let text = "a deposed primary's writes were undone during the read";
            return Err(FeedError::Unavailable(text.into()));
        }
        Ok(())
    }
}
