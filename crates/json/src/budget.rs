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
pub struct Budget(usize);

/// The budget has run out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OverBudget;

impl Budget {
    /// A budget of so many units.
    #[must_use]
    pub fn new(units: usize) -> Budget {
        Budget(units)
    }

    /// The units that have not been spent.
    #[must_use]
    pub fn left(&self) -> usize {
        self.0
    }

    /// Spends units.
    ///
    /// # Errors
    /// Fewer are left. The same holds for the other methods.
    pub fn spend(&mut self, units: usize) -> Result<(), OverBudget> {
        self.0 = self.0.checked_sub(units).ok_or(OverBudget)?;
        Ok(())
    }

    /// Pays for scanning or comparing bytes.
    pub fn scan(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.spend(1 + bytes / BYTES_PER_UNIT)
    }

    /// Pays for memory that is held until the command ends.
    pub fn keep(&mut self, bytes: usize) -> Result<(), OverBudget> {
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
