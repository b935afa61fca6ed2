//! How much a command may do while others wait for its keys.
//!
//! A command whose work depends on how much a key holds, or on how much it is asked for, says how much that is
//! before it answers or changes anything. If it is too much, it is run again where nobody waits: on the same keys,
//! [set apart].
//!
//! [set apart]: trefoil_store::txn::Txn::set_apart

use crate::error::CommandError;

/// Elements that are read in a few ten microseconds.
const READS_MAX: u64 = 1_000;

/// So many are read in the time in which one is written.
const READS_PER_WRITE: u64 = 8;

/// So many bytes of a string are hashed or combined in the time in which one element is read.
const BYTES_PER_READ: usize = 512;

/// What is allowed to a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// Others may want its keys.
    Brief,
    /// Nobody waits, or nothing can be done about it.
    Long,
}

impl Hold {
    /// The command goes through so many elements.
    ///
    /// # Errors
    /// That takes too long here.
    #[inline]
    pub fn reads(self, elements: u64) -> Result<(), CommandError> {
        if elements > READS_MAX && self == Hold::Brief {
            return Err(CommandError::TakesLong(elements));
        }
        Ok(())
    }

    /// The command goes through so many bytes of strings.
    ///
    /// # Errors
    /// As [`Hold::reads`].
    #[inline]
    pub fn scans(self, bytes: usize) -> Result<(), CommandError> {
        self.reads((bytes / BYTES_PER_READ) as u64)
    }

    /// It adds so many, or takes them out.
    ///
    /// # Errors
    /// As [`Hold::reads`].
    #[inline]
    pub fn writes(self, elements: u64) -> Result<(), CommandError> {
        self.reads(elements.saturating_mul(READS_PER_WRITE))
    }
}
