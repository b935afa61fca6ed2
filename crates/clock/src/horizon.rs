//! What everybody holds, and what everybody knows to be held by everybody, as far as one region has heard.
//!
//! The first is known of a record once all have told a clock that covers it: nobody will write without having seen it.
//! The second once all have told that they know the first: nobody will go on with what others may have forgotten. It is
//! the matrix clock of Wuu and Bernstein, "Efficient Solutions to the Replicated Log and Dictionary Problems" (1984), as far
//! as it is needed.
//!
//! Invariant: what a region tells of its clock is heard behind all records that it had made itself by then.

use std::collections::BTreeMap;

use crate::{RegionId, Shards, VersionVector};

/// See the module.
#[derive(Clone, Default, Debug)]
pub struct Horizon {
    /// What each of the other regions told last.
    others: BTreeMap<RegionId, Told>,
    /// What was held by everybody, and settled, when the others last changed. Neither ever goes back: somebody may have
    /// acted on it. Who is new begins with a state that has it.
    floor: Told,
}

#[derive(Clone, Debug)]
struct Told {
    /// What lies there. Of anything else it has no say.
    shards: Shards,
    holds: VersionVector,
    knows: VersionVector,
}

impl Default for Told {
    fn default() -> Told {
        let (holds, knows) = Default::default();
        Told { shards: Shards::ALL, holds, knows }
    }
}

impl Horizon {
    /// That of a leader who takes over: what was held by everybody, and settled, as far as his predecessor may have told. The
    /// other regions have told him nothing yet.
    pub fn continuing(
        held: VersionVector,
        stable: VersionVector,
        others: impl IntoIterator<Item = RegionId>,
    ) -> Horizon {
        let others = others.into_iter().map(|other| (other, Told::default())).collect();
        Horizon { others, floor: Told { holds: held, knows: stable, ..Told::default() } }
    }

    /// Only these shards lie in another region.
    pub fn set_shards(&mut self, other: RegionId, shards: Shards) {
        if let Some(told) = self.others.get_mut(&other) {
            told.shards = shards;
        }
    }

    /// The other regions that write. One that is new has told nothing: nothing more is held by everybody before it has.
    /// `own` is what is held here.
    pub fn set_others(&mut self, own: &VersionVector, others: impl IntoIterator<Item = RegionId>) {
        self.floor = Told { holds: self.held(own), knows: self.stable(own), ..Told::default() };
        let mut known = std::mem::take(&mut self.others);
        let with = |other| (other, known.remove(&other).unwrap_or_default());
        self.others = others.into_iter().map(with).collect();
    }

    /// Another region holds this. Who is no member is not heard.
    pub fn on_holds(&mut self, other: RegionId, holds: &VersionVector) {
        if let Some(told) = self.others.get_mut(&other) {
            told.holds.join(holds);
        }
    }

    /// Another region knows that everybody holds this.
    pub fn on_knows(&mut self, other: RegionId, knows: &VersionVector) {
        if let Some(told) = self.others.get_mut(&other) {
            told.knows.join(knows);
        }
    }

    /// What was said of some shards does not count any more: it is heard anew, behind records that have not come.
    pub fn forget(&mut self, shards: Shards) {
        let others = Shards::ALL.without(shards);
        for told in self.others.values_mut().chain([&mut self.floor]) {
            (told.holds, told.knows) = (told.holds.within(others), told.knows.within(others));
        }
    }

    /// What a region has said that it holds.
    #[must_use]
    pub fn holds(&self, other: RegionId) -> Option<&VersionVector> {
        self.others.get(&other).map(|told| &told.holds)
    }

    /// What each of the other regions has said that it holds, and of what.
    pub fn told(&self) -> impl Iterator<Item = (&VersionVector, Shards)> {
        self.others.values().map(|told| (&told.holds, told.shards))
    }

    /// What everybody is known to hold. `own` is what is held here.
    #[must_use]
    pub fn held(&self, own: &VersionVector) -> VersionVector {
        let mut held = own.clone();
        self.others.values().for_each(|told| held.meet(&told.holds, told.shards));
        held.join(&self.floor.holds);
        held
    }

    /// What everybody is known to know that everybody holds it.
    #[must_use]
    pub fn stable(&self, own: &VersionVector) -> VersionVector {
        let mut stable = self.held(own);
        self.others.values().for_each(|told| stable.meet(&told.knows, told.shards));
        stable.join(&self.floor.knows);
        stable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dot, Hlc, Origin};

    fn up_to(stamp: u64) -> VersionVector {
        let mut clock = VersionVector::default();
        clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(1) });
        clock
    }

    #[test]
    fn a_region_alone_has_everything_settled() {
        assert_eq!(Horizon::default().stable(&up_to(9)), up_to(9));
    }

    #[test]
    fn what_everybody_holds_is_settled_once_everybody_knows() {
        let (a, b) = (RegionId(1), RegionId(2));
        let mut horizon = Horizon::default();
        horizon.set_others(&VersionVector::default(), [a, b]);
        assert_eq!(horizon.held(&up_to(9)), VersionVector::default(), "nobody has said anything");
        horizon.on_holds(a, &up_to(7));
        horizon.on_holds(b, &up_to(5));
        assert_eq!(horizon.held(&up_to(9)), up_to(5));
        horizon.on_knows(a, &up_to(4));
        assert_eq!(horizon.stable(&up_to(9)), VersionVector::default());
        horizon.on_knows(b, &up_to(3));
        assert_eq!(horizon.stable(&up_to(9)), up_to(3));
        horizon.set_others(&up_to(9), [a]);
        assert_eq!(horizon.stable(&up_to(9)), up_to(4), "who left holds nothing back");
        horizon.set_others(&up_to(9), [a, b]);
        assert_eq!(horizon.held(&up_to(9)), up_to(7), "who is new does not take it back");
        assert_eq!(horizon.stable(&up_to(9)), up_to(4));
        horizon.set_shards(b, Shards::DATA);
        assert_eq!(horizon.held(&up_to(9)), up_to(7), "what it has no say in does not wait for it");
        horizon.on_holds(a, &up_to(8));
        assert_eq!(horizon.held(&up_to(9)), up_to(8));
        let next = Horizon::continuing(up_to(7), up_to(4), [a, b]);
        assert_eq!((next.held(&up_to(9)), next.stable(&up_to(9))), (up_to(7), up_to(4)));
    }
}
