//! Homed keys: rules that give all keys with a prefix to one region (ADR 66), and the default home,
//! which runs the ordered commands on all other keys (ADR 87).
//!
//! A rule is a last-writer-wins register whose dot is its version. The [`Ledger`] decides when a
//! version takes effect, and workers route by the [`HomeTable`] that follows from it. The keys of a
//! majority rule have the home that the regions [`Vote`] for (ADR 88).
//!
//! Invariants of the other rules, unless a change was forced without a region:
//! * While a region serves a key as its home, no other region serves that key.
//! * A region starts to serve a key only after it has all earlier writes to it.

mod confirmation;
mod ledger;
mod majority;
mod table;
#[cfg(test)]
mod tests;

pub use confirmation::{Confirmation, RegionView};
pub use ledger::{Acceptance, LOCAL, Ledger, Prefix, Rule};
pub use majority::{Ballot, Electorate, Vote, Voter};
pub use table::{Directory, HomeTable, KeyHome, RegionLeader, RuleState, VACANT};
