//! The types that describe a node's health, and the state from which the watchdog derives it.

mod cause;
mod readings;
mod units;
mod vitals;

pub use cause::{Cause, Problem, Severity};
pub(crate) use readings::{Growth, Readings};
pub use units::{bytes, span};
pub use vitals::Vitals;
