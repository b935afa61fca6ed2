//! Whether all other replicas are asked for something, or only as many as are needed.
//!
//! Whoever asks all of them hears the quickest, and makes all of them work. So only some are asked, the others once these take longer
//! than usual, and then for a while: a short one after a hiccup, twice as long each time that no answer has come in time without them.

use std::ops::RangeInclusive;

/// The others are asked for so long once they were needed, milliseconds.
const NEEDED_FOR_MS: RangeInclusive<u64> = 8..=1_000;
/// They are never asked sooner or later than this, milliseconds.
const PATIENCE_MS: RangeInclusive<u64> = 3..=50;

/// See the module. What is asked for has numbers that rise.
#[derive(Default)]
pub(crate) struct Spares {
    /// What is waited for, and since when.
    waits: Option<(u64, u64)>,
    /// How long the slowest of the last answers took, milliseconds.
    slowest_ms: u64,
    needed_until_ms: u64,
    /// For so long they were needed last; 0: it has gone without them since.
    needed_for_ms: u64,
}

impl Spares {
    /// All up to `asked` was asked for and all up to `answered` has come. Whether the others are to be asked as well.
    pub(crate) fn are_needed(&mut self, asked: u64, answered: u64, now_ms: u64) -> bool {
        if let Some((_, since_ms)) = self.waits.take_if(|(what, _)| *what <= answered) {
            self.slowest_ms = (self.slowest_ms * 15 / 16).max(now_ms.saturating_sub(since_ms));
            if since_ms >= self.needed_until_ms {
                self.needed_for_ms = 0;
            }
        }
        if asked > answered {
            self.waits.get_or_insert((asked, now_ms));
        }
        if self.look_at_ms().is_some_and(|at| now_ms >= at) {
            self.needed_for_ms =
                (2 * self.needed_for_ms).clamp(*NEEDED_FOR_MS.start(), *NEEDED_FOR_MS.end());
            self.needed_until_ms = now_ms + self.needed_for_ms;
        }
        now_ms < self.needed_until_ms
    }

    /// Whether the others were needed so often in a row that somebody seems to hang.
    pub(crate) fn stand_in(&self, now_ms: u64) -> bool {
        self.needed_for_ms > 2 * *PATIENCE_MS.end()
            && now_ms < self.needed_until_ms + self.needed_for_ms
    }

    /// When this is to be looked at again, if nothing comes.
    pub(crate) fn look_at_ms(&self) -> Option<u64> {
        let patience_ms = (2 * self.slowest_ms).clamp(*PATIENCE_MS.start(), *PATIENCE_MS.end());
        self.waits.map(|(_, since_ms)| (since_ms + patience_ms).max(self.needed_until_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_asked_once_an_answer_takes_longer_than_usual() {
        let mut spares = Spares::default();
        assert!(!spares.are_needed(1, 0, 100));
        assert_eq!(spares.look_at_ms(), Some(103));
        assert!(!spares.are_needed(2, 1, 102), "it took 2 ms");
        assert_eq!(spares.look_at_ms(), Some(106));
        assert!(!spares.are_needed(2, 1, 105));
        assert!(spares.are_needed(2, 1, 106));
        assert_eq!(spares.look_at_ms(), Some(114), "nothing is to be done until then");
        assert!(spares.are_needed(9, 9, 113), "for a while");
        assert!(!spares.are_needed(9, 9, 114));
        assert_eq!(spares.look_at_ms(), None);
    }

    #[test]
    fn they_are_asked_for_ever_longer_until_it_goes_without_them() {
        let mut spares = Spares::default();
        let late = |spares: &mut Spares, what: u64| {
            let late_ms = what * 10_000 + 50;
            assert!(!spares.are_needed(what, what - 1, late_ms - 50));
            assert!(spares.are_needed(what, what - 1, late_ms));
            (late_ms..).take_while(|now_ms| spares.are_needed(what, what, *now_ms)).count()
        };
        let whiles: Vec<usize> = (1..=9).map(|what| late(&mut spares, what)).collect();
        assert_eq!(whiles, [8, 16, 32, 64, 128, 256, 512, 1_000, 1_000]);
        assert!(spares.stand_in(91_100) && !spares.stand_in(99_000));
        assert!(!spares.are_needed(10, 9, 100_000) && !spares.are_needed(10, 10, 100_001));
        assert_eq!(late(&mut spares, 11), 8);
        assert!(!spares.stand_in(110_050));
    }
}
