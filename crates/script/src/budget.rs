//! The limits of a conflict handler. They count work, not time, so all replicas fail alike.

use std::cell::Cell;

use crate::host::Abort;

const INSTRUCTIONS_MAX: usize = 250_000;
/// Work in library functions. A step is one call, comparison or element, or 64 bytes.
const STEPS_MAX: usize = 1_000_000;
/// One instruction can copy or compare a whole string, so each is charged the longest one.
const STRING_BYTES_MAX: usize = 4 << 30;
/// Comparators are a handler's only way to recurse on the native stack.
const SORT_DEPTH_MAX: usize = 32;

/// The work that a handler has done so far.
#[derive(Default)]
pub(crate) struct Budget {
    instructions: Cell<usize>,
    steps: Cell<usize>,
    string_bytes: Cell<usize>,
    longest_string: Cell<usize>,
    sort_depth: Cell<usize>,
}

impl Budget {
    /// Tracks the longest string. The only other large new blocks are hash tables and buffers,
    /// whose size is a power of two or three times one.
    pub(crate) fn note_allocation(&self, len: usize) {
        let slots = if len.is_multiple_of(3) { len / 3 } else { len };
        if !slots.is_power_of_two() {
            self.longest_string.update(|longest| longest.max(len));
        }
    }

    pub(crate) fn set_longest_string(&self, len: usize) {
        self.longest_string.set(len);
    }

    /// Charges the instructions that ran since the last call of the hook.
    pub(crate) fn charge_instructions(&self, count: usize) -> Result<(), Abort> {
        if add(&self.instructions, count) > INSTRUCTIONS_MAX {
            return Err(Abort("the handler exceeded its instruction limit"));
        }
        if add(&self.string_bytes, count * self.longest_string.get()) > STRING_BYTES_MAX {
            return Err(Abort("the handler exceeded its instruction limit for long strings"));
        }
        Ok(())
    }

    pub(crate) fn charge_steps(&self, steps: usize) -> Result<(), Abort> {
        if add(&self.steps, steps) > STEPS_MAX {
            return Err(Abort("the handler exceeded its limit for work in library functions"));
        }
        Ok(())
    }

    /// Counts a nested sort. Returns false if sorts are nested too deeply.
    pub(crate) fn enter_sort(&self) -> bool {
        add(&self.sort_depth, 1) <= SORT_DEPTH_MAX
    }

    pub(crate) fn leave_sort(&self) {
        self.sort_depth.update(|depth| depth - 1);
    }
}

fn add(counter: &Cell<usize>, amount: usize) -> usize {
    counter.update(|count| count.saturating_add(amount));
    counter.get()
}
