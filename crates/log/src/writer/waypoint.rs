//! Waypoints: positions near the end of the log at which a slightly lagging reader can start. After
//! a failover every follower is such a reader, and scanning a segment from its first frame would
//! take longer than all the other steps together.

use trefoil_clock::Lsn;

use crate::position::FrameSeq;

/// A position between two frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Place {
    /// The first frame of the segment.
    pub(crate) segment: FrameSeq,
    /// The byte offset in that segment.
    pub(crate) bytes: u64,
    /// The frame that begins there.
    pub(crate) next: FrameSeq,
}

/// A position, and a stream's last record before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Waypoint {
    pub(crate) lsn: Lsn,
    pub(crate) place: Place,
}

/// The two newest waypoints of a stream at each of three spacings, the older one first. The older
/// one always trails the end of the log by at least the distance between the two. Unset waypoints
/// are before the first frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Waypoints([[Waypoint; 2]; 3]);

impl Waypoints {
    /// Records that the stream is written up to `lsn`, and that the log ends at `place`.
    /// `spacing_bytes` is the middle one of the three spacings.
    pub(super) fn pass(&mut self, lsn: Lsn, place: Place, spacing_bytes: u64) {
        for (pair, spacing_bytes) in
            self.0.iter_mut().zip([spacing_bytes / 8, spacing_bytes, 8 * spacing_bytes])
        {
            let [_, newest] = *pair;
            let is_near = newest.place.segment == place.segment
                && place.bytes < newest.place.bytes.saturating_add(spacing_bytes);
            assert!(lsn >= newest.lsn, "a truncation clears the waypoints above it");
            if !is_near {
                *pair = [newest, Waypoint { lsn, place }];
            }
        }
    }

    /// Returns the latest position that precedes the record following `after`, and that follows
    /// frame `truncate_frame`.
    pub(crate) fn before(&self, after: Lsn, truncate_frame: FrameSeq) -> Option<Place> {
        let serves = |point: &&Waypoint| point.lsn <= after && point.place.next > truncate_frame;
        self.0
            .iter()
            .flatten()
            .filter(serves)
            .map(|point| point.place)
            .max_by_key(|place| place.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_starts_near_the_end_and_never_past_its_position() {
        let place = |bytes: u64| Place { segment: FrameSeq(1), bytes, next: FrameSeq(bytes) };
        let mut waypoints = Waypoints::default();
        for bytes in 1..=250 {
            waypoints.pass(Lsn(10 * bytes), place(bytes), 100);
        }
        let before = |after| waypoints.before(Lsn(after), FrameSeq(0));
        assert_eq!(before(2_499), Some(place(241)));
        assert_eq!(before(2_199), Some(place(201)));
        assert_eq!(before(2_009), Some(place(101)));
        assert_eq!(before(1_009), Some(place(1)));
        assert_eq!(before(9), None, "too far back");
        assert_eq!(waypoints.before(Lsn(2_499), FrameSeq(241)), None, "history was cut since");
    }
}
