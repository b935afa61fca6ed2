//! The memory that a JSON or DOC command may allocate.

use trefoil_store::txn::{EXEMPT_BYTES, Txn};

use crate::error::CommandError;

/// The bytes that the command may allocate.
pub(super) fn available(txn: &Txn<'_>) -> usize {
    usize::try_from(txn.available_memory().max(EXEMPT_BYTES)).unwrap_or(usize::MAX)
}

#[cold]
pub(super) fn exceeded(needed: usize, available: usize) -> CommandError {
    CommandError::Detailed(format!(
        "OOM the command needs at least {needed} bytes, and {available} are left below the memory \
         limit of the process. Use smaller values, or raise the limit."
    ))
}
