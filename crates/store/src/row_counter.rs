//! Counts the collection rows that are accessed while keys are locked. Only debug builds count, so
//! that tests can bound the work without a clock.

use std::cell::Cell;

thread_local! {
    /// The number of rows that this thread has read or changed.
    static ROWS: Cell<u64> = const { Cell::new(0) };
}

/// Counts one row that is read or changed.
#[inline(always)]
pub(crate) fn on_row() {
    if cfg!(debug_assertions) {
        ROWS.set(ROWS.get() + 1);
    }
}

/// This thread's row count so far. It is always 0 in release builds.
#[inline(always)]
pub(crate) fn rows() -> u64 {
    if cfg!(debug_assertions) { ROWS.get() } else { 0 }
}
