//! Refuses a command that would take the process beyond its memory limit, or the data far beyond
//! `maxmemory`.
//!
//! A mutator cannot fail, and a write is one log record, so it cannot stream. A command whose size
//! is unrelated to that of its request therefore estimates its memory in a [`Budget`], and calls
//! [`Txn::reserve`] before it changes anything. Replicas cannot refuse a write, so the estimate is
//! for the node that needs the most.

use std::sync::Arc;

use super::Txn;
use crate::entry::Value;
use crate::key::Key;

/// A transaction that needs no more than this is never refused.
pub const EXEMPT_BYTES: u64 = 1 << 20;

/// Changing a string up to this length costs no more than any other small command.
const SHORT_STRING_LEN: usize = 256;
/// What a stored element adds to the data besides its bytes, roughly.
const STORED_PER_ELEMENT: u64 = 8;

/// Popped elements are collected, and are in the growing reply, the record and the log's frame.
const PART_COPIES: u64 = 5;
/// Consumers must be able to drain a full node in batches.
const EXEMPT_PART_BYTES: u64 = 8 << 20;

/// The peak memory of a write, as a function of the value's size.
#[derive(Clone, Copy, Debug)]
struct Cost {
    per_byte: u64,
    per_element: u64,
}

/// A read refers to the stored elements.
const READ: Cost = Cost { per_byte: 0, per_element: 40 };
/// The bytes are in the value, in the record and in the log's frame.
const FLAT: Cost = Cost { per_byte: 3, per_element: 100 };
/// The value is shared with its old key. The record is copied for each follower, which rebuilds the
/// value.
const SHARED: Cost = Cost { per_byte: 4, per_element: 20 };
/// The command also has its result, the new collection and the edits that build it.
const BUILT: Cost = Cost { per_byte: 7, per_element: 100 };
/// A receiver has the message, the delta, the CRDT metadata, the value, and a record of twice its
/// size.
const MERGED: Cost = Cost { per_byte: 9, per_element: 350 };

/// What the commands of a transaction have reserved so far.
#[derive(Clone, Copy)]
pub(super) struct Reserved {
    bytes: u64,
    /// The headroom after those reservations. A measurement cannot replace it, because the copies
    /// of the record are made only after the transaction.
    left: u64,
    limits: Limits,
}

/// The limits that apply to a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limits {
    All,
    /// The data may reach twice `maxmemory`.
    Relaxed,
    None,
}

impl Reserved {
    pub(super) const NOTHING: Reserved = Reserved { bytes: 0, left: u64::MAX, limits: Limits::All };
}

/// The memory that a command expects to need, and the memory that it may use.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    cost: Cost,
    needed: u64,
    available: u64,
    /// The growth of the data, and the room for it under `maxmemory`.
    stored: u64,
    data_room: u64,
    /// The part of [`EXEMPT_BYTES`] that the transaction has not used.
    exempt: u64,
}

/// Tells whether there is memory to remove or copy some elements of one collection.
#[derive(Clone, Copy, Debug)]
pub struct PartBudget {
    collection_bytes: u64,
    available: u64,
}

impl PartBudget {
    /// Checks `count` of the collection's `len` elements, which are taken to be of average size.
    ///
    /// # Errors
    /// They do not fit. A single element always does.
    #[inline]
    pub fn check(self, count: u64, len: u64) -> Result<(), OverBudget> {
        if count <= 1 || self.available == u64::MAX {
            return Ok(());
        }
        let needed = self.collection_bytes / len.max(1) * count.min(len) * PART_COPIES;
        let fits = needed <= self.available.max(EXEMPT_PART_BYTES);
        if fits { Ok(()) } else { Err(OverBudget::Process(self.available)) }
    }
}

/// A command would exceed a memory limit. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OverBudget {
    /// Only this many bytes are left below the limit of the process.
    Process(u64),
    /// `maxmemory` lets it add only this many bytes of data.
    Data(u64),
}

impl Budget {
    /// Adds an element of `len` bytes to the new value, and returns whether everything still fits.
    pub fn add_element(&mut self, len: usize) -> bool {
        self.stored = self.stored.saturating_add(len as u64 + STORED_PER_ELEMENT);
        self.add_logged(len as u64, 1)
    }

    /// Adds working memory, and returns whether everything still fits.
    pub fn add_bytes(&mut self, bytes: u64) -> bool {
        self.needed = self.needed.saturating_add(bytes);
        self.check().is_ok()
    }

    /// The most bytes that the elements of the new value can have.
    #[must_use]
    pub fn len_max(&self) -> u64 {
        (self.available / self.cost.per_byte.max(1)).min(self.data_room).max(EXEMPT_BYTES)
    }

    /// Checks what has been added so far.
    ///
    /// # Errors
    /// It does not fit.
    pub fn check(&self) -> Result<(), OverBudget> {
        if self.needed > self.available.max(self.exempt) {
            Err(OverBudget::Process(self.available))
        } else if self.stored > self.data_room.max(self.exempt) {
            Err(OverBudget::Data(self.data_room))
        } else {
            Ok(())
        }
    }

    fn add_logged(&mut self, len: u64, count: u64) -> bool {
        let Cost { per_byte, per_element } = self.cost;
        self.add_bytes(len.saturating_mul(per_byte).saturating_add(count * per_element))
    }
}

impl Txn<'_> {
    /// The bytes that the current command may allocate.
    #[inline]
    #[must_use]
    pub fn available_memory(&self) -> u64 {
        match self.reserved.limits {
            Limits::None => u64::MAX,
            Limits::All | Limits::Relaxed => self.reserved.left.min(self.keyspace.headroom()),
        }
    }

    /// Starts the estimate for a command that builds a collection. It must call [`Txn::reserve`]
    /// before it writes.
    #[must_use]
    pub fn budget(&self) -> Budget {
        self.write_budget(BUILT)
    }

    /// Like [`Txn::budget`], for a command that builds a string.
    #[must_use]
    pub fn string_budget(&self) -> Budget {
        self.write_budget(FLAT)
    }

    /// Starts the estimate for the working memory of a command that stores nothing.
    #[must_use]
    pub fn read_budget(&self) -> Budget {
        let available = self.available_memory();
        let exempt = EXEMPT_BYTES;
        Budget { cost: READ, needed: 0, available, stored: 0, data_room: u64::MAX, exempt }
    }

    /// The budget for a command that removes or copies many elements of a key's collection.
    #[inline]
    pub fn part_budget(&mut self, key: &Key<'_>) -> PartBudget {
        let available = self.available_memory();
        let found = if available == u64::MAX { None } else { self.look_up(key) };
        PartBudget { collection_bytes: found.map_or(0, |(_, it)| it.memory() as u64), available }
    }

    fn write_budget(&self, cost: Cost) -> Budget {
        let data_room = match self.reserved.limits {
            Limits::None => u64::MAX,
            limits => self.keyspace.data_room(limits == Limits::Relaxed),
        };
        Budget { data_room, ..self.process_budget(cost) }
    }

    /// A budget that `maxmemory` does not limit. It spares the sum over all workers' counters.
    fn process_budget(&self, cost: Cost) -> Budget {
        let cost = if self.keyspace.is_merged() { MERGED } else { cost };
        let exempt = EXEMPT_BYTES.saturating_sub(self.reserved.bytes);
        Budget { cost, exempt, ..self.read_budget() }
    }

    /// Takes a write's memory out of what the rest of the transaction and other commands may use.
    ///
    /// # Errors
    /// It does not fit.
    pub fn reserve(&mut self, budget: Budget) -> Result<(), OverBudget> {
        budget.check()?;
        if budget.available < u64::MAX {
            if budget.needed > EXEMPT_BYTES {
                self.keyspace.take_headroom(budget.needed).map_err(OverBudget::Process)?;
            }
            self.reserved.left = budget.available.saturating_sub(budget.needed);
        }
        self.reserved.bytes = self.reserved.bytes.saturating_add(budget.needed);
        Ok(())
    }

    /// [`Txn::reserve`] for an edit in place, after which a key has a string of at least `len`
    /// bytes. The caller must have checked that the key holds a string or is missing.
    ///
    /// # Errors
    /// It does not fit.
    #[inline]
    pub fn reserve_string(&mut self, key: &Key<'_>, len: usize) -> Result<(), OverBudget> {
        if self.keyspace.has_memory_limit() { self.reserve_edit(key, len) } else { Ok(()) }
    }

    fn reserve_edit(&mut self, key: &Key<'_>, len: usize) -> Result<(), OverBudget> {
        let found = self.find(key);
        let old_len = found.map_or(0, |(_, entry)| entry.value().bytes().len());
        let len = len.max(old_len);
        // The old bytes move if they lack the capacity, or if a copy or a reply shares them.
        let stays = found.is_some_and(|(_, entry)| match entry.value() {
            Value::Shared(bytes) => Arc::strong_count(bytes) == 1 && bytes.capacity() >= len,
            Value::Inline(_) => false,
        });
        let (added, moved) = (len - old_len, if stays { 0 } else { old_len });
        if added + moved <= SHORT_STRING_LEN {
            return Ok(());
        }
        let mut budget = self.string_budget();
        budget.add_element(added);
        budget.add_bytes(moved as u64);
        self.reserve(budget)
    }

    /// The estimate for storing and logging `count` requests with `len` bytes of arguments. As in
    /// Redis, `maxmemory` has admitted them whatever their size.
    #[must_use]
    pub fn request_budget(&self, len: u64, count: u64) -> Budget {
        let mut budget = self.process_budget(FLAT);
        budget.add_logged(len, count);
        budget
    }

    /// [`Txn::reserve`] for the arguments of a script's call. Unlike a client, a script can repeat
    /// calls without being admitted again.
    ///
    /// # Errors
    /// They do not fit.
    pub fn reserve_call(&mut self, len: u64) -> Result<(), OverBudget> {
        let mut budget = self.request_budget(len, 1);
        if self.reserved.bytes > EXEMPT_BYTES && self.reserved.limits == Limits::Relaxed {
            (budget.stored, budget.data_room) = (len, self.keyspace.data_room(true));
        }
        self.reserve(budget)
    }

    /// [`Txn::reserve`] for a stored value with `count` elements and `len` bytes that gets another
    /// key. `is_copy` says whether it keeps its old key too.
    pub(super) fn reserve_shared(
        &mut self,
        count: u64,
        len: impl FnOnce() -> usize,
        is_copy: bool,
    ) -> Result<(), OverBudget> {
        let mut budget =
            if is_copy { self.write_budget(SHARED) } else { self.process_budget(SHARED) };
        if budget.available.min(budget.data_room) < u64::MAX {
            budget.stored = len() as u64;
            budget.add_logged(budget.stored, count);
        }
        self.reserve(budget)
    }

    /// Lets the remaining commands take the data to twice `maxmemory`, because earlier ones have
    /// had an effect. The limit of the process still applies.
    pub fn relax_maxmemory(&mut self) {
        self.reserved.limits = Limits::Relaxed;
    }

    /// Exempts the transaction from all limits, because another server has acknowledged it.
    pub fn ignore_headroom(&mut self) {
        self.reserved.limits = Limits::None;
    }
}
