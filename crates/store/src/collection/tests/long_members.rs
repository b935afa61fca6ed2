//! Sorted sets with long members, which the index refers to by a hash and a prefix.

use std::sync::LazyLock;

use super::*;
use crate::collection::table::{ByHash, PUBLIC_SEED};

/// With this seed, both halves of a hash are equal, so collisions are easy to find.
const SEED: u64 = PUBLIC_SEED;

/// Three members with the same field in the index: two long ones, and a short one.
static COLLIDING: LazyLock<[Vec<u8>; 3]> = LazyLock::new(|| {
    let (hasher, mut seen) = (KeyHasher::new(SEED), BTreeMap::new());
    let collision = (0..u32::MAX).find_map(|number| {
        let field = ByHash(&hasher).fingerprint(&text(number, 70));
        Some([text(seen.insert(field, number)?, 70), text(number, 70), field.to_vec()])
    });
    collision.expect("24-bit hashes collide")
});

/// Members that differ early or late, or are prefixes of each other.
fn member() -> impl Strategy<Value = Vec<u8>> {
    let len = || prop::sample::select(&[1usize, 64, 65, 66, 500][..]);
    prop_oneof![
        3 => (0u32..60, len()).prop_map(|(number, len)| text(number, len)),
        3 => (0u32..60, len()).prop_map(|(number, len)| format!("{number:.<len$}").into_bytes()),
        1 => (0usize..3).prop_map(|at| COLLIDING[at].clone()),
    ]
}

fn score(value: u32) -> Score {
    Score::new(value.into()).expect("a number")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    /// A scan advances by one step after each write.
    #[test]
    fn long_members_are_found_and_scanned_while_they_move(
        steps in prop::collection::vec((member(), prop::option::weighted(0.7, 0u32..3)), 1..1_000),
    ) {
        let hasher = KeyHasher::new(SEED);
        let (mut sorted, mut model) = (LargeCollection::empty(Kind::SortedSet), BTreeMap::new());
        let (mut cursor, mut unseen) = (0, BTreeSet::new());
        for (member, value) in steps {
            if let Some(new) = value.map(score) {
                let placed = sorted.put_score(&hasher, new, &member);
                let known = model.insert(member, new);
                prop_assert_eq!(placed == Placed::Added, known.is_none());
                prop_assert_eq!(placed == Placed::Unchanged, known == Some(new));
            } else {
                let existed = model.remove(&member).is_some();
                prop_assert_eq!(sorted.remove_member(&hasher, &member), existed);
                unseen.remove(&member);
            }
            cursor = sorted.as_sorted(&hasher).expect("a sorted set").scan(cursor, 1, |ranked| {
                assert_eq!(model.get(ranked.member), Some(&ranked.score));
                unseen.remove(ranked.member);
            });
            if cursor == 0 {
                prop_assert!(unseen.is_empty());
                unseen = model.keys().cloned().collect();
            }
        }
        let in_order = BTreeSet::from_iter(model.iter().map(|(member, score)| (*score, member)));
        for sorted in [&sorted, &check_rebuilt(&sorted, &hasher)] {
            let view = sorted.as_sorted(&hasher).expect("a sorted set");
            prop_assert_eq!(view.len(), model.len() as u64);
            for (rank, &(score, member)) in (0..).zip(&in_order) {
                prop_assert_eq!((view.score(member), view.rank(score, member)), (Some(score), rank));
                prop_assert_eq!(view.nth(rank), Some(Ranked { score, member }));
            }
        }
    }
}

#[test]
fn a_long_member_is_stored_once_even_if_all_scores_are_equal() {
    let hasher = KeyHasher::new(SEED);
    for scores in [1, 997] {
        let mut sorted = LargeCollection::empty(Kind::SortedSet);
        for number in 0..2_000 {
            let member = format!("{number:.<500}");
            sorted.put_score(&hasher, score(number * 31 % scores), member.as_bytes());
        }
        assert!(sorted.memory() < 2_000 * 680, "{}", sorted.memory());
    }
}
