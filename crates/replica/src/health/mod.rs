//! A node's health: its problems, its readiness, and the watchdog that finds stalled work.

pub mod capacity;
mod cause;
pub(crate) mod disk_usage;
pub mod problems;
pub mod readiness;
mod readings;
mod units;
mod vitals;
pub mod watchdog;

pub use cause::{Cause, Detail, Problem, Severity};
pub(crate) use readings::{Growth, Readings};
pub use units::{bytes, span};
pub use vitals::Vitals;
