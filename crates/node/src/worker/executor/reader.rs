//! Looks at keys without admission, for WATCH and for diagnostic commands.
//!
//! A reader works as a follower does: it hides expired keys instead of deleting them, and a mutator
//! panics. What it sees may not be committed, and its reply does not wait.

use trefoil_store::txn::{Txn, Writer};
use trefoil_store::{Key, Keyspace};

use super::Executor;

/// Read-only access to the keyspace.
pub struct Reader<'e> {
    keyspace: &'e Keyspace,
    writer: Writer,
}

impl Executor {
    /// Returns `None` while the worker is outside the gate; the handler must then return
    /// `Flow::Retry`. Inside EXEC the worker holds the gate exclusively.
    pub fn reader(&mut self) -> Option<Reader<'_>> {
        (self.gate.is_inside() || self.nested.is_some()).then(|| self.parser())
    }

    /// A reader that must lock no key, for parsing a command's arguments outside the gate.
    pub(crate) fn parser(&mut self) -> Reader<'_> {
        let mut writer = self.writer.stand_in();
        writer.following_ms = Some(writer.data_ms());
        Reader { keyspace: &self.replica.keyspace, writer }
    }
}

impl<'e> Reader<'e> {
    /// The keyspace that it reads.
    #[must_use]
    pub fn keyspace(&self) -> &'e Keyspace {
        self.keyspace
    }

    /// Locks one key.
    pub fn key(&mut self, db: u8, key: &Key<'_>) -> Txn<'_> {
        Txn::single(self.keyspace, &mut self.writer, db, key)
    }

    /// A transaction without locks, which can only iterate over the keys.
    pub fn unlocked(&mut self, db: u8) -> Txn<'_> {
        Txn::several(self.keyspace, &mut self.writer, db, &mut Vec::new())
    }

    /// The read-only writer, for code that opens its own transactions.
    pub fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }
}
