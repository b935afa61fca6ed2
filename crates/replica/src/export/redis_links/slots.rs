//! Sets of single hash slots. A Redis Cluster does not assign slots in groups, as Trefoil does.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use trefoil_cluster::state::SlotSet;
use trefoil_store::slot::{SLOTS, slot_of};

const WORDS: usize = SLOTS as usize / 64;

/// A set of slots, written as `0-99,250`.
#[derive(Clone, PartialEq, Eq)]
pub struct Slots(Box<[u64; WORDS]>);

/// A text is not a list of slots and slot ranges.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InvalidSlots;

impl Slots {
    /// All 16,384 slots.
    #[must_use]
    pub fn all() -> Slots {
        Slots(Box::new([u64::MAX; WORDS]))
    }

    /// Whether the set has a slot, which must be below 16,384.
    #[must_use]
    pub fn has(&self, slot: u16) -> bool {
        self.0[usize::from(slot / 64)] & (1 << (slot % 64)) != 0
    }

    /// Whether the set has a key's slot.
    #[must_use]
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.has(slot_of(key))
    }

    /// Whether the set has no slot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|&word| word == 0)
    }

    /// The slots of either set.
    #[must_use]
    pub fn with(&self, other: &Slots) -> Slots {
        self.combine(other, |own, other| own | other)
    }

    /// The slots of both sets.
    #[must_use]
    pub fn within(&self, other: &Slots) -> Slots {
        self.combine(other, |own, other| own & other)
    }

    /// The slots that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &Slots) -> Slots {
        self.combine(other, |own, other| own & !other)
    }

    fn combine(&self, other: &Slots, word: fn(u64, u64) -> u64) -> Slots {
        Slots(Box::new(std::array::from_fn(|at| word(self.0[at], other.0[at]))))
    }

    /// The longest runs of slots, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> Vec<RangeInclusive<u16>> {
        let mut ranges: Vec<RangeInclusive<u16>> = Vec::new();
        for slot in (0..SLOTS).filter(|&slot| self.has(slot)) {
            match ranges.last_mut() {
                Some(last) if last.end() + 1 == slot => *last = *last.start()..=slot,
                _ => ranges.push(slot..=slot),
            }
        }
        ranges
    }
}

impl Default for Slots {
    fn default() -> Slots {
        Slots(Box::new([0; WORDS]))
    }
}

impl Extend<u16> for Slots {
    fn extend<I: IntoIterator<Item = u16>>(&mut self, slots: I) {
        slots.into_iter().for_each(|slot| self.0[usize::from(slot / 64)] |= 1 << (slot % 64));
    }
}

impl From<SlotSet> for Slots {
    fn from(set: SlotSet) -> Slots {
        let mut slots = Slots::default();
        slots.extend(set.ranges().into_iter().flatten());
        slots
    }
}

impl FromStr for Slots {
    type Err = InvalidSlots;

    fn from_str(text: &str) -> Result<Slots, InvalidSlots> {
        let mut slots = Slots::default();
        for range in text.split_terminator(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            match (first.parse::<u16>(), last.parse()) {
                (Ok(first), Ok(last)) if first <= last && last < SLOTS => {
                    slots.extend(first..=last);
                }
                _ => return Err(InvalidSlots),
            }
        }
        Ok(slots)
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = self.ranges().into_iter().map(|range| match range.into_inner() {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        });
        f.write_str(&Vec::from_iter(texts).join(","))
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
