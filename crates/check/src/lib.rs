//! History checkers: they compare the requests and replies that clients observed with Trefoil's
//! guarantees.
//!
//! Each module checks one guarantee or a related group, and uses the labels from the list of
//! guarantees (P1, P2 and so on). A property without a checker is not guaranteed. A checker is a
//! pure function of a history: it reads no clock and starts no thread. It also uses no code from
//! the store, because it would then share the store's bugs.
//!
//! Invariants:
//! * No false positives: every behaviour of a correct store passes, whatever the timing.
//! * A checker that gives up reports it, and [`Findings::undecided`] does not count as a pass.
//! * Each violation lists the few operations that contradict each other, in readable form.

#![forbid(unsafe_code)]

mod excerpt;
mod findings;
mod history;
mod late;

pub mod bounded;
pub mod counter;
pub mod durable;
pub mod epochs;
pub mod linearizable;
pub mod session;

pub use excerpt::excerpt;
pub use findings::{Findings, Violation};
pub use history::{Action, End, Operation, PRESENT, Reply, number_of};
