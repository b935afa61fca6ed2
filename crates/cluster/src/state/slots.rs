//! Sets of hash slots. Slots are assigned and moved in aligned groups of 16, the store's stripes.

use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

/// The slots in one group.
pub const GROUP_SLOTS: u16 = 16;
/// The number of groups.
pub const GROUPS: u16 = 1_024;

const WORDS: usize = GROUPS as usize / 64;

/// A set of slot groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SlotSet([u64; WORDS]);

/// The first and last slot of a non-empty range of groups.
#[must_use]
pub fn slots_of(groups: &Range<u16>) -> RangeInclusive<u16> {
    groups.start * GROUP_SLOTS..=groups.end * GROUP_SLOTS - 1
}

impl SlotSet {
    /// No slot.
    pub const NONE: SlotSet = SlotSet([0; WORDS]);
    /// Every slot.
    pub const ALL: SlotSet = SlotSet([u64::MAX; WORDS]);

    /// Whether the set has this slot.
    #[inline]
    #[must_use]
    pub fn has_slot(&self, slot: u16) -> bool {
        self.has_group(slot / GROUP_SLOTS)
    }

    /// Whether the set has this group.
    #[inline]
    #[must_use]
    pub fn has_group(&self, group: u16) -> bool {
        self.0[usize::from(group / 64) % WORDS] >> (group % 64) & 1 != 0
    }

    /// Adds a group.
    pub fn insert(&mut self, group: u16) {
        self.0[usize::from(group / 64) % WORDS] |= 1 << (group % 64);
    }

    /// The union.
    #[must_use]
    pub fn with(self, other: SlotSet) -> SlotSet {
        SlotSet(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    /// The difference.
    #[must_use]
    pub fn without(self, other: SlotSet) -> SlotSet {
        SlotSet(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    /// Whether it has no slot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == SlotSet::NONE
    }

    /// The number of slots.
    #[must_use]
    pub fn slot_count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum::<u32>() * u32::from(GROUP_SLOTS)
    }

    /// The groups in ascending order.
    pub fn groups(self) -> impl Iterator<Item = u16> {
        (0..GROUPS).filter(move |&group| self.has_group(group))
    }

    /// The maximal runs of slots in ascending order.
    #[must_use]
    pub fn ranges(&self) -> Vec<RangeInclusive<u16>> {
        let groups: Vec<u16> = self.groups().collect();
        let runs = groups.chunk_by(|before, after| before + 1 == *after);
        runs.map(|run| slots_of(&(run[0]..run[run.len() - 1] + 1))).collect()
    }

    /// One bit for each group, starting with the lowest bit of the first word.
    #[must_use]
    pub fn bits(&self) -> [u64; WORDS] {
        self.0
    }

    /// The inverse of [`SlotSet::bits`].
    #[must_use]
    pub fn of_bits(bits: [u64; WORDS]) -> SlotSet {
        SlotSet(bits)
    }
}

impl FromIterator<u16> for SlotSet {
    /// Collects group numbers.
    fn from_iter<I: IntoIterator<Item = u16>>(groups: I) -> SlotSet {
        let mut set = SlotSet::NONE;
        groups.into_iter().for_each(|group| set.insert(group));
        set
    }
}

/// Lists the slot ranges, such as `0-5471,8192-8207`.
impl std::fmt::Display for SlotSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (nth, slots) in self.ranges().iter().enumerate() {
            write!(f, "{}{}-{}", if nth == 0 { "" } else { "," }, slots.start(), slots.end())?;
        }
        Ok(())
    }
}
