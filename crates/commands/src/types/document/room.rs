//! Makes room before a document is decoded, which can take fifty times its stored size.

use trefoil_store::txn::Txn;
use trefoil_store::types::Caches;

use crate::error::CommandError;
use crate::types::headroom;

/// The memory of one command.
pub(super) struct Room<'k> {
    caches: &'k Caches,
    /// The headroom of the process, plus the caches that the command has dropped.
    available: usize,
}

impl<'k> Room<'k> {
    pub(super) fn of(txn: &Txn<'k>) -> Room<'k> {
        Room { caches: txn.keyspace().caches(), available: headroom::available(txn) }
    }

    /// Drops the caches of other documents so that this one, which takes `held` bytes, can allocate
    /// `bytes` more. It may exceed `maxmemory`, but not the limit of the process.
    pub(super) fn claim(&mut self, held: usize, bytes: usize) -> Result<(), CommandError> {
        let missing = bytes.saturating_sub(self.available) as u64;
        if missing > self.caches.memory() {
            return Err(headroom::exceeded(bytes, self.available));
        }
        let freed = self.caches.shed(missing) + self.caches.make_room((held + bytes) as u64);
        self.available = self.available.saturating_add(freed as usize);
        Ok(())
    }
}
