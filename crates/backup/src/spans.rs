//! Merges adjacent segments, so that planning over a long archive takes little memory.

use std::collections::BTreeMap;

use trefoil_clock::Position;

use crate::layout::Segment;

/// The ranges that segments cover. Each is described like one large segment, but names no file.
#[derive(Default)]
pub(crate) struct Spans {
    /// Ranges within one epoch, by their end. They neither overlap nor touch.
    merged: BTreeMap<Position, Segment>,
    /// The first segments of epochs stay apart, because their time is the time of the failover.
    epoch_starts: Vec<Segment>,
}

impl Spans {
    /// Adds a segment. The order does not matter.
    pub(crate) fn add(&mut self, mut span: Segment) {
        assert!(span.after.lsn < span.end().lsn, "a parsed segment has records");
        if span.after.epoch != span.end().epoch {
            return self.epoch_starts.push(span);
        }
        while let Some((&end, &other)) = self.merged.range(span.after..).next()
            && other.after <= span.end()
        {
            self.merged.remove(&end);
            if other.after < span.after {
                (span.after, span.first_hlc) = (other.after, other.first_hlc);
            }
            if end > span.end() {
                span.last = other.last;
            }
        }
        self.merged.insert(span.end(), span);
    }

    /// The ranges, ordered by their last record.
    pub(crate) fn into_sorted(self) -> Vec<Segment> {
        debug_assert!(
            self.merged.keys().zip(self.merged.values().skip(1)).all(|(end, it)| *end < it.after),
            "merged spans neither overlap nor touch"
        );
        let mut spans = self.epoch_starts;
        spans.extend(self.merged.into_values());
        spans.sort_by_key(Segment::end);
        spans
    }
}
