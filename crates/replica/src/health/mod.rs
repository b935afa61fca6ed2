//! The types that describe a node's health, and the state from which the watchdog derives it.

mod cause;
mod units;
mod vitals;

pub use cause::{Cause, Problem, Severity};
pub use units::{bytes, span};
pub use vitals::Vitals;
