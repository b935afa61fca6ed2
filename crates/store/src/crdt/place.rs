//! The parts of a key that merge independently, and their order in a dot map.

use std::cmp::Ordering;

use trefoil_clock::Hlc;

use crate::types::MergeRule;
use crate::{Kind, position};

/// A part of a key that merges independently of the others.
#[derive(Clone, Debug)]
pub enum Place {
    /// When the key expires. It does not make a key exist.
    Deadline,
    /// A string (its name is empty), a patch of it, a field, a member, a position in a list.
    In(Kind, Box<[u8]>),
    /// A register of a HyperLogLog.
    Register(u16),
}

impl Place {
    /// The place of a whole string.
    pub(crate) fn string() -> Place {
        Place::In(Kind::String, Box::default())
    }

    /// Whether concurrent writes resolve to the bytewise largest value instead of becoming
    /// siblings.
    pub(super) fn merges_by_maximum(&self) -> bool {
        match self {
            Place::In(Kind::Other(other), name) => other.merge_rule(name) == MergeRule::Maximum,
            _ => matches!(self, Place::Register(_)),
        }
    }

    pub(crate) fn kind(&self) -> Option<Kind> {
        match self {
            Place::Deadline | Place::Register(_) => None,
            Place::In(kind, _) => Some(*kind),
        }
    }

    /// Whether writes after `latest` can safely build on this place.
    pub(super) fn is_valid(&self, latest: Hlc) -> bool {
        match self {
            Place::In(Kind::List, position) => position::is_valid(position, latest),
            _ => true,
        }
    }
}

/// Compares bytewise. Names are short, so comparing words in line beats a call of `memcmp`.
#[inline]
fn compare_names(mut left: &[u8], mut right: &[u8]) -> Ordering {
    while let Some(((first, rest), (other_first, other_rest))) =
        left.split_first_chunk().zip(right.split_first_chunk())
    {
        if first != other_first {
            return u64::from_be_bytes(*first).cmp(&u64::from_be_bytes(*other_first));
        }
        (left, right) = (rest, other_rest);
    }
    let different = left.iter().zip(right).find(|(byte, other)| byte != other);
    different.map_or(left.len().cmp(&right.len()), |(byte, other)| byte.cmp(other))
}

/// The order that `derive` would give.
impl Ord for Place {
    #[inline]
    fn cmp(&self, other: &Place) -> Ordering {
        match (self, other) {
            (Place::In(kind, name), Place::In(other_kind, other)) => {
                kind.cmp(other_kind).then_with(|| compare_names(name, other))
            }
            (Place::Register(index), Place::Register(other)) => index.cmp(other),
            (Place::Deadline, Place::Deadline) => Ordering::Equal,
            (Place::Deadline, _) | (_, Place::Register(_)) => Ordering::Less,
            (_, Place::Deadline) | (Place::Register(_), _) => Ordering::Greater,
        }
    }
}

impl PartialOrd for Place {
    #[inline]
    fn partial_cmp(&self, other: &Place) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Place {
    #[inline]
    fn eq(&self, other: &Place) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Place {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_compare_like_slices() {
        let name =
            |(len, at, byte)| Vec::from_iter((0..len).map(|it| if it == at { byte } else { 7 }));
        let shapes =
            (0..20).flat_map(|len| (0..=len).flat_map(move |at| [(len, at, 0), (len, at, 255)]));
        let names = Vec::from_iter(shapes.map(name));
        for (left, right) in names.iter().flat_map(|left| names.iter().map(move |it| (left, it))) {
            assert_eq!(compare_names(left, right), left.cmp(right), "{left:?} {right:?}");
        }
    }
}
