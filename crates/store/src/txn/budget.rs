//! Refuses a write of a whole value that would take the process beyond its memory limit.
//!
//! Such a write is one log record, so it cannot stream, and its size is unrelated to that of the
//! request. Replicas cannot refuse it, so the estimate is for the node that needs the most.

use super::Txn;

/// A command that needs no more than this is never refused.
pub const EXEMPT_BYTES: u64 = 1 << 20;

/// The peak memory of a write, as a function of the value's size.
#[derive(Clone, Copy, Debug)]
struct Cost {
    per_byte: u64,
    per_element: u64,
}

/// The value is shared with its old key. The record is copied for each follower, which rebuilds the
/// value.
const SHARED: Cost = Cost { per_byte: 4, per_element: 20 };
/// The command also has its result, the new collection and the edits that build it.
const BUILT: Cost = Cost { per_byte: 7, per_element: 100 };
/// A receiver has the message, the delta, the CRDT metadata, the value, and a record of twice its
/// size.
const MERGED: Cost = Cost { per_byte: 9, per_element: 350 };

/// The memory that a command expects to need, and the memory that it may use.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    cost: Cost,
    needed: u64,
    available: u64,
}

/// A command would exceed the memory limit. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OverBudget {
    /// The bytes that it could have used.
    pub available: u64,
}

impl Budget {
    /// A budget that is never exceeded.
    pub const UNLIMITED: Budget = Budget { cost: BUILT, needed: 0, available: u64::MAX };

    /// Adds an element of `len` bytes to the new value, and returns whether everything still fits.
    pub fn add_element(&mut self, len: usize) -> bool {
        self.add_bytes(len as u64 * self.cost.per_byte + self.cost.per_element)
    }

    /// Adds working memory, and returns whether everything still fits.
    pub fn add_bytes(&mut self, bytes: u64) -> bool {
        self.needed = self.needed.saturating_add(bytes);
        self.check().is_ok()
    }

    /// Checks what has been added so far.
    ///
    /// # Errors
    /// It does not fit.
    pub fn check(&self) -> Result<(), OverBudget> {
        let Budget { needed, available, .. } = *self;
        if needed <= available.max(EXEMPT_BYTES) { Ok(()) } else { Err(OverBudget { available }) }
    }
}

impl Txn<'_> {
    /// The bytes that the current command may allocate.
    #[must_use]
    pub fn available_memory(&self) -> u64 {
        self.headroom.map_or(u64::MAX, |left| left.min(self.keyspace.headroom()))
    }

    /// Starts the estimate for a command that builds a value. It must call [`Txn::reserve`] before
    /// it writes.
    #[must_use]
    pub fn budget(&self) -> Budget {
        let available = self.available_memory();
        let cost = if self.keyspace.is_merged() { MERGED } else { BUILT };
        Budget { cost, needed: 0, available }
    }

    /// Takes a write's memory out of what the rest of the command may use.
    ///
    /// # Errors
    /// It does not fit.
    pub fn reserve(&mut self, budget: Budget) -> Result<(), OverBudget> {
        budget.check()?;
        if budget.needed > EXEMPT_BYTES && budget.available < u64::MAX {
            self.headroom = Some(budget.available - budget.needed);
        }
        Ok(())
    }

    /// [`Txn::reserve`] for a stored value with `count` elements and `len` bytes that gets another
    /// key.
    pub(super) fn reserve_shared(
        &mut self,
        count: u64,
        len: impl FnOnce() -> usize,
    ) -> Result<(), OverBudget> {
        let mut budget = self.budget();
        if budget.available < u64::MAX {
            let cost = if self.keyspace.is_merged() { MERGED } else { SHARED };
            budget.add_bytes(len() as u64 * cost.per_byte + count * cost.per_element);
        }
        self.reserve(budget)
    }

    /// Exempts the remaining commands: earlier ones have had an effect, or another server has
    /// acknowledged them.
    pub fn ignore_headroom(&mut self) {
        self.headroom = None;
    }
}
