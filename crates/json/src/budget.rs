//! A limit on the work and the memory of reading a value.

use crate::Value;
use crate::packed::SCAN_MAX;

/// The bytes that one unit pays for scanning or comparing.
const BYTES_PER_UNIT: usize = 16;
/// The bytes that one unit pays for keeping in memory.
const KEPT_BYTES_PER_UNIT: usize = 8;
/// The units of a lookup in an index.
const INDEXED_LOOKUP: usize = 4;

/// The remaining units of work. A unit is about the cost of visiting one value.
#[derive(Debug)]
pub struct Budget {
    units: usize,
    /// The bytes that have been declared, and their limit.
    memory: usize,
    memory_max: usize,
}

/// The budget has run out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OverBudget;

impl Budget {
    /// Creates a budget with the given number of units.
    #[must_use]
    pub fn new(units: usize) -> Budget {
        Budget::with_memory(units, usize::MAX)
    }

    /// A budget that also runs out when more than `memory_max` bytes are declared.
    #[must_use]
    pub fn with_memory(units: usize, memory_max: usize) -> Budget {
        Budget { units, memory: 0, memory_max }
    }

    /// The declared bytes and their limit, if they exceed it.
    #[must_use]
    pub fn excess_memory(&self) -> Option<(usize, usize)> {
        (self.memory > self.memory_max).then_some((self.memory, self.memory_max))
    }

    /// The bytes that may still be declared.
    #[must_use]
    pub fn memory_left(&self) -> usize {
        self.memory_max.saturating_sub(self.memory)
    }

    /// The units that have not been spent.
    #[must_use]
    pub fn left(&self) -> usize {
        self.units
    }

    /// Sets [`Budget::left`].
    pub fn set_left(&mut self, units: usize) {
        self.units = units;
    }

    /// Spends units.
    ///
    /// # Errors
    /// Fewer are left. The same holds for the other methods.
    pub fn spend(&mut self, units: usize) -> Result<(), OverBudget> {
        self.units = self.units.checked_sub(units).ok_or(OverBudget)?;
        Ok(())
    }

    /// Pays for scanning or comparing bytes.
    pub fn scan(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.spend(1 + bytes / BYTES_PER_UNIT)
    }

    /// Declares memory that costs no units.
    pub fn allocate(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.memory = self.memory.saturating_add(bytes);
        if self.memory > self.memory_max { Err(OverBudget) } else { Ok(()) }
    }

    /// Pays for memory that is held until the command ends.
    pub fn keep(&mut self, bytes: usize) -> Result<(), OverBudget> {
        // A list that grows needs its old and its new allocation.
        self.allocate(bytes.saturating_mul(2))?;
        self.spend(bytes.div_ceil(KEPT_BYTES_PER_UNIT))
    }

    /// Pays for finding one child of a container, or for starting to iterate over its children.
    pub fn look_into<'a>(&mut self, container: impl Value<'a>) -> Result<(), OverBudget> {
        match container.size() {
            size @ ..=SCAN_MAX => self.scan(size),
            _ => self.spend(INDEXED_LOOKUP),
        }
    }
}
