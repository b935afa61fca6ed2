//! The sorted vectors against the standard library's trees.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{SortedMap, SortedSet};

/// Both print and serialize alike, and `ours` is read back from either format.
fn assert_same_forms<T>(ours: &T, standard: &(impl Serialize + std::fmt::Debug))
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    assert_eq!(format!("{ours:?}"), format!("{standard:?}"));
    let bytes = postcard::to_vec(standard).unwrap();
    assert_eq!(postcard::to_vec(ours).unwrap(), bytes);
    assert_eq!(&postcard::from_bytes::<T>(&bytes).unwrap(), ours);
    let text = serde_json::to_string(standard).unwrap();
    assert_eq!(serde_json::to_string(ours).unwrap(), text);
    assert_eq!(&serde_json::from_str::<T>(&text).unwrap(), ours);
}

proptest! {
    #[test]
    fn a_map_behaves_like_a_btree_map(
        initial in vec((0..12u8, any::<u8>()), 0..12),
        steps in vec((0..9, 0..12u8, any::<u8>()), 0..24),
    ) {
        let mut ours = SortedMap::from_iter(initial.clone());
        let mut standard = BTreeMap::from_iter(initial);
        for (kind, key, value) in steps {
            match kind {
                0 => assert_eq!(ours.insert(key, value), standard.insert(key, value)),
                1 => assert_eq!(ours.remove(&key), standard.remove(&key)),
                2 => {
                    assert_eq!(ours.entry(key).or_insert(value), standard.entry(key).or_insert(value));
                }
                3 => assert_eq!(ours.get_mut(&key), standard.get_mut(&key)),
                4 => assert_eq!(ours.pop_first(), standard.pop_first()),
                5 => assert!(ours.split_off(&key).into_iter().eq(standard.split_off(&key))),
                6 => {
                    let is_taken = |_: &u8, it: &mut u8| *it > value;
                    assert!(ours.extract_if(.., is_taken).eq(standard.extract_if(.., is_taken)));
                }
                7 => {
                    ours.entry(key).and_modify(|it| *it = value);
                    standard.entry(key).and_modify(|it| *it = value);
                }
                _ => {
                    ours.retain(|_, it| *it < value);
                    standard.retain(|_, it| *it < value);
                }
            }
            assert_eq!(ours.get(&key), standard.get(&key));
            assert!(ours.iter().eq(&standard));
            assert!(ours.range(key..=key + 3).eq(standard.range(key..=key + 3)));
        }
        assert_same_forms(&ours, &standard);
    }

    #[test]
    fn a_set_behaves_like_a_btree_set(
        lists in [vec(0..8u8, 0..8), vec(0..8u8, 0..8)],
        element in 0..8u8,
    ) {
        let [mut ours, other] = lists.clone().map(SortedSet::from_iter);
        let [mut standard, standard_other] = lists.map(BTreeSet::from_iter);
        assert!(ours.difference(&other).eq(standard.difference(&standard_other)));
        assert!(ours.intersection(&other).eq(standard.intersection(&standard_other)));
        assert!(ours.union(&other).eq(standard.union(&standard_other)));
        assert_eq!(ours.is_subset(&other), standard.is_subset(&standard_other));
        assert_eq!(ours.is_disjoint(&other), standard.is_disjoint(&standard_other));
        assert_eq!(ours.cmp(&other), standard.cmp(&standard_other));
        assert_eq!(ours.remove(&element), standard.remove(&element));
        assert_eq!(ours.insert(7 - element), standard.insert(7 - element));
        assert_same_forms(&ours, &standard);
    }
}

#[test]
fn unsorted_and_repeated_input_is_read_as_a_tree_reads_it() {
    let map: SortedMap<u8, u8> = serde_json::from_str(r#"{"2": 1, "1": 2, "2": 3}"#).unwrap();
    assert_eq!(Vec::from_iter(map), [(1, 2), (2, 3)]);
    let set: SortedSet<u8> = serde_json::from_str("[2, 1, 2]").unwrap();
    assert_eq!(Vec::from_iter(set), [1, 2]);
}
