//! The wall clock.

use std::time::UNIX_EPOCH;

/// Unix milliseconds.
pub(crate) fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}
