//! Sets of search configurations. A configuration is a possible value of the key, together with the
//! pending operations that have already taken effect.
//!
//! Invariant: no configuration in a set is dominated by another. A dominates B if both have the
//! same value and have applied the same answered operations, and A has applied a subset of B's
//! unanswered operations. Every execution that is possible from B is then possible from A. Without
//! this rule, each unanswered operation would double the search space.

use std::collections::HashMap;

use super::model::Value;

/// One possible state of the key during the search.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Configuration {
    pub(super) value: Value,
    /// The pending operations that have taken effect and get a reply later, in ascending order.
    pub(super) answered: Vec<u32>,
    /// The operations that have taken effect and never get a reply, in ascending order.
    pub(super) unanswered: Vec<u32>,
}

impl Configuration {
    /// Inserts an operation into a sorted list, unless it is already there.
    pub(super) fn take(list: &mut Vec<u32>, operation: u32) {
        if let Err(at) = list.binary_search(&operation) {
            list.insert(at, operation);
        }
    }
}

/// Configurations of which none dominates another.
#[derive(Default)]
pub(super) struct Configurations {
    /// Maps a value and its answered operations to the possible sets of unanswered operations.
    sets: HashMap<(Value, Vec<u32>), Vec<Vec<u32>>>,
}

impl Configurations {
    /// Adds a configuration. Returns `false` if an existing one dominates or equals it.
    pub(super) fn insert(&mut self, new: &Configuration) -> bool {
        let known = self.sets.entry((new.value.clone(), new.answered.clone())).or_default();
        if known.iter().any(|other| is_subset(other, &new.unanswered)) {
            return false;
        }
        known.retain(|other| !is_subset(&new.unanswered, other));
        known.push(new.unanswered.clone());
        true
    }

    /// Returns all configurations, in arbitrary order.
    pub(super) fn into_vec(self) -> Vec<Configuration> {
        let mut all = Vec::new();
        for ((value, answered), sets) in self.sets {
            for unanswered in sets {
                all.push(Configuration {
                    value: value.clone(),
                    answered: answered.clone(),
                    unanswered,
                });
            }
        }
        all
    }
}

/// Whether `small` is a subset of `large`. Both must be sorted.
fn is_subset(small: &[u32], large: &[u32]) -> bool {
    if small.len() > large.len() {
        return false;
    }
    let mut rest = large.iter();
    small.iter().all(|wanted| rest.any(|have| have == wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(value: &str, answered: &[u32], unanswered: &[u32]) -> Configuration {
        let value = Some(value.into());
        Configuration { value, answered: answered.to_vec(), unanswered: unanswered.to_vec() }
    }

    #[test]
    fn dominated_configurations_are_dropped() {
        let mut set = Configurations::default();
        assert!(set.insert(&configuration("a", &[1], &[5, 7])));
        assert!(!set.insert(&configuration("a", &[1], &[5, 6, 7])));
        assert!(set.insert(&configuration("a", &[2], &[5, 6, 7])));
        assert!(set.insert(&configuration("a", &[1], &[7])));
        assert_eq!(set.into_vec().len(), 2);
    }

    #[test]
    fn subsets_are_distinguished() {
        assert!(is_subset(&[], &[1]) && is_subset(&[2, 9], &[1, 2, 9]));
        assert!(!is_subset(&[2, 8], &[1, 2, 9]) && !is_subset(&[1], &[]));
    }
}
