//! Common combinations of command flags.

use crate::spec::Flags;

/// Flags of a command that reads.
pub(crate) const READS: Flags = Flags::READONLY;
/// Flags of a command that reads in constant time for each key.
pub(crate) const READS_FAST: Flags = READS.with(Flags::FAST);
/// Flags of a write that does not increase memory use.
pub(crate) const WRITES: Flags = Flags::WRITE;
/// Flags of a constant-time write that does not increase memory use.
pub(crate) const WRITES_FAST: Flags = WRITES.with(Flags::FAST);
/// Flags of a write that may increase memory use.
pub(crate) const STORES: Flags = Flags::WRITE.with(Flags::DENYOOM);
/// Flags of a constant-time write that may increase memory use.
pub(crate) const STORES_FAST: Flags = STORES.with(Flags::FAST);
