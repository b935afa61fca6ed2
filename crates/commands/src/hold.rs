//! Limits the work that a command may do while other clients wait for its keys.
//!
//! If a command's cost depends on the size of a value or of the request, it declares that cost
//! before it replies or changes anything. If the cost is too high, the command is run again where
//! it blocks no other client: [detached], on a snapshot of the same keys.
//!
//! [detached]: trefoil_store::txn::Txn::detach_keys

use crate::error::CommandError;

/// The limit for a brief hold: the number of elements that can be read in tens of microseconds.
const READS_MAX: u64 = 1_000;

/// The limit for a minimal hold.
const MINIMAL_READS_MAX: u64 = 2;

/// The cost of writing one element, measured in element reads.
const READS_PER_WRITE: u64 = 8;

/// The number of string bytes that can be hashed or combined in the time of one element read.
const BYTES_PER_READ: usize = 512;

/// How long a call may hold its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// Other clients may be waiting for the keys, so expensive work is refused.
    Brief,
    /// Almost all work is refused. A simulation uses this to detach small values.
    Minimal,
    /// There is no limit, because no client is waiting or the wait cannot be avoided.
    Long,
}

impl Hold {
    /// Declares that the command will read this many elements.
    ///
    /// # Errors
    /// Returns `TakesLong` if that is too much work for a brief hold.
    #[inline]
    pub fn reads(self, elements: u64) -> Result<(), CommandError> {
        let elements_max = match self {
            Hold::Brief => READS_MAX,
            Hold::Minimal => MINIMAL_READS_MAX,
            Hold::Long => u64::MAX,
        };
        if elements > elements_max {
            return Err(CommandError::TakesLong(elements));
        }
        Ok(())
    }

    /// Declares that the command will process this many bytes of strings.
    ///
    /// # Errors
    /// As [`Hold::reads`].
    #[inline]
    pub fn scans(self, bytes: usize) -> Result<(), CommandError> {
        self.reads((bytes / BYTES_PER_READ) as u64)
    }

    /// Declares that the command will add or remove this many elements.
    ///
    /// # Errors
    /// As [`Hold::reads`].
    #[inline]
    pub fn writes(self, elements: u64) -> Result<(), CommandError> {
        self.reads(elements.saturating_mul(READS_PER_WRITE))
    }
}
