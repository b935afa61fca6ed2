//! Common combinations of command flags.

use crate::spec::Flags;

/// Flags of a command that reads.
pub(crate) const READS: Flags = Flags::READONLY;
/// Flags of a command that reads in constant time for each key.
pub(crate) const READS_FAST: Flags = READS.with(Flags::FAST);
/// Flags of a command that needs no more memory than there was.
pub(crate) const WRITES: Flags = Flags::WRITE;
/// The same in constant time.
pub(crate) const WRITES_FAST: Flags = WRITES.with(Flags::FAST);
/// Flags of a command that stores something.
pub(crate) const STORES: Flags = Flags::WRITE.with(Flags::DENYOOM);
/// The same in constant time.
pub(crate) const STORES_FAST: Flags = STORES.with(Flags::FAST);
