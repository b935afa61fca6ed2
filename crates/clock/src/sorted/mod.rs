//! A map and a set in a sorted vector, for collections that grow with the cluster and not with its
//! data: one entry for each node, region, shard or link.
//!
//! They iterate, compare, print and serialize like `BTreeMap` and `BTreeSet`, and compile to a
//! tenth of their code for each element type. An insertion or removal takes linear time.

mod map;
mod set;
#[cfg(test)]
mod tests;

pub use map::{Entry, SortedMap};
pub use set::SortedSet;
