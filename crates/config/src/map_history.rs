//! The member map of a running node, which live membership replaces while commands read it.

use std::sync::Arc;

use crate::region_map::RegionMap;

/// Every map that this process has used. Keeping the old ones, a few kilobytes for each membership
/// change, lets readers borrow the current one without a lock.
#[derive(Clone)]
pub struct MapHistory(Arc<boxcar::Vec<RegionMap>>);

impl MapHistory {
    /// A history that starts with `map`.
    #[must_use]
    pub fn new(map: RegionMap) -> MapHistory {
        MapHistory(Arc::new(boxcar::vec![map]))
    }

    /// The map in force.
    #[inline]
    #[must_use]
    pub fn current(&self) -> &RegionMap {
        (0..self.0.count()).rev().find_map(|at| self.0.get(at)).expect("it starts with a map")
    }

    /// Puts a map in force.
    pub fn push(&self, map: RegionMap) {
        self.0.push(map);
    }
}
