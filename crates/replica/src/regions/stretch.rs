//! The last stretch of the log in which there are only records of other regions. Listeners are told their names as a rule, and nothing else: so
//! a replica that clients do not write to need not read its log back.

use trefoil_clock::{Dot, Lsn, VersionVector};

/// See the module.
#[derive(Clone, Default, Debug)]
pub(super) struct Stretch {
    /// The record before it.
    after: Lsn,
    /// Its last one.
    last: Lsn,
    /// Of each origin the last record in it.
    names: VersionVector,
}

impl Stretch {
    /// A record of another region has this number here.
    pub(super) fn add(&mut self, lsn: Lsn, dot: Dot) {
        if lsn != self.last.next() {
            self.after = Lsn(lsn.0 - 1);
            self.names.clear();
        }
        self.last = lsn;
        self.names.advance(dot);
    }

    /// Covers all records behind `after` up to `last`, and none that stands further behind. None: that is not known.
    pub(super) fn names(&self, after: Lsn, last: Lsn) -> Option<&VersionVector> {
        (self.after <= after && self.last == last).then_some(&self.names)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Origin};

    use super::*;

    #[test]
    fn any_other_record_ends_a_stretch() {
        let dot = |origin, stamp| Dot { stamp: Hlc(stamp), origin: Origin(origin) };
        let mut stretch = Stretch::default();
        for (lsn, origin) in [(3, 3), (5, 1), (6, 2), (7, 1)] {
            stretch.add(Lsn(lsn), dot(origin, lsn));
        }
        let names = |after, last| Some(stretch.names(Lsn(after), Lsn(last))?.ends().collect());
        assert_eq!(names(4, 7), Some(vec![dot(1, 7), dot(2, 6)]));
        assert_eq!([names(3, 7), names(4, 6), names(4, 8)], [None, None, None]);
    }
}
