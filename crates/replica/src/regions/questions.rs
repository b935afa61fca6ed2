//! Questions to other replicas what they hold: one at a time, for all commands that have come until it is sent.
//!
//! Invariants: a command is never answered by a question that was sent before it came; numbers are never given twice, by a later process
//! neither, as long as its clock has not gone back.

use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::{ShardId, Shards};

use super::quorum::{bit, numbers};

/// Fewer are asked, so that numbers are never given twice.
const PER_MS: u64 = 1 << 12;

/// See the module.
#[derive(Default)]
pub(super) struct Questions {
    /// Up to this one they are of an earlier reign.
    first: AtomicU64,
    /// The last one that was sent.
    sent: AtomicU64,
    /// The last one that somebody needs.
    wanted: AtomicU64,
    /// How many replicas have to answer, a bit for each number that somebody needs: who comes now, and the last ones that were sent.
    needs: AtomicU64,
    needed: AtomicU64,
    /// What they are asked about, of the same two.
    about: AtomicU64,
    was_about: AtomicU64,
}

impl Questions {
    /// Questions of the reign that begins at this time, Unix milliseconds, have other numbers than those before. The last one of these.
    pub(super) fn begin_reign(&self, wall_ms: u64) -> u64 {
        let last = (wall_ms * PER_MS).max(self.wanted.load(Ordering::SeqCst));
        for number in [&self.first, &self.sent, &self.wanted] {
            number.fetch_max(last, Ordering::SeqCst);
        }
        last
    }

    /// Whether a question was drawn in this reign.
    pub(super) fn is_of_reign(&self, question: u64) -> bool {
        question > self.first.load(Ordering::Relaxed)
    }

    /// Somebody needs answers of so many replicas of some shards to the next one. Its number, and whether that is new.
    pub(super) fn draw(&self, replicas: u8, shards: Shards) -> (u64, bool) {
        let question = self.sent.load(Ordering::SeqCst) + 1;
        let adds = |to: &AtomicU64, bits: u64| bits & !to.fetch_or(bits, Ordering::SeqCst) != 0;
        let needs = adds(&self.needs, bit(replicas.into())) | adds(&self.about, shards.bits());
        (question, self.wanted.fetch_max(question, Ordering::SeqCst) < question || needs)
    }

    /// The one that is to be sent now, if it was not. The next one waits until the quickest who need this one have their answers; so
    /// many replicas of some shards have `answered` up to that one.
    pub(super) fn next(&self, answered: impl Fn(usize, Shards) -> u64) -> u64 {
        let (sent, wanted) = (self.sent.load(Ordering::SeqCst), self.wanted.load(Ordering::SeqCst));
        let needs = self.needs();
        let is_answered = |replicas, shards| answered(replicas, shards) >= sent;
        if wanted == sent || !numbers(needs).any(|replicas| is_answered(replicas, Shards::COMMON)) {
            return sent;
        }
        let waits = |shard: &ShardId| {
            numbers(needs).any(|replicas| !is_answered(replicas, (*shard).into()))
        };
        let waiting: Shards =
            Shards::of_bits(self.was_about.load(Ordering::SeqCst)).iter().filter(waits).collect();
        // What belongs to it first: who draws behind the last line needs the next one. Who draws meanwhile needs this one, and says for what in
        // the place of the next.
        self.needed.store(self.needs.swap(0, Ordering::SeqCst), Ordering::SeqCst);
        let about = Shards::of_bits(self.about.swap(0, Ordering::SeqCst));
        self.was_about.store(about.with(waiting).bits(), Ordering::SeqCst);
        self.sent.store(wanted, Ordering::SeqCst);
        wanted
    }

    /// How many replicas have to answer, a bit for each number.
    pub(super) fn needs(&self) -> u64 {
        self.needs.load(Ordering::SeqCst) | self.needed.load(Ordering::SeqCst)
    }

    /// What the last one is about, and those before it if somebody still waits for their answers. Who has just drawn it may say so now; what
    /// the next one is about is asked with that.
    pub(super) fn about(&self) -> Shards {
        let late = if self.is_wanted() { 0 } else { self.about.load(Ordering::SeqCst) };
        Shards::of_bits(late | self.was_about.load(Ordering::SeqCst))
    }

    /// Whether one waits for the answers to the one before it.
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::SeqCst) > self.sent.load(Ordering::SeqCst)
    }

    /// Whether an answer can be to this process.
    pub(super) fn was_sent(&self, question: u64) -> bool {
        question <= self.sent.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_later_needs_the_next_one() {
        let questions = Questions::default();
        let before = questions.begin_reign(1);
        assert_eq!(
            [questions.draw(2, Shards::COMMON), questions.draw(2, Shards::COMMON)],
            [(PER_MS + 1, true), (PER_MS + 1, false)]
        );
        assert_eq!(questions.draw(3, Shards::COMMON), (PER_MS + 1, true), "he needs more replicas");
        assert_eq!(questions.next(|_, _| before), PER_MS + 1);
        assert_eq!(questions.draw(2, Shards::COMMON), (PER_MS + 2, true));
        assert_eq!(questions.next(|_, _| before), PER_MS + 1, "one at a time");
        let answered = |replicas, _| if replicas == 2 { PER_MS + 1 } else { 0 };
        assert_eq!(questions.next(answered), PER_MS + 2, "who needs all three holds nobody up");
    }

    #[test]
    fn replicas_are_asked_about_what_somebody_waits_for() {
        let [one, two, three] = [1, 2, 3].map(|shard| Shards::from(ShardId(shard)));
        let questions = Questions::default();
        questions.draw(2, one);
        questions.next(|_, _| 0);
        assert_eq!(questions.draw(2, two), (2, true));
        assert_eq!(questions.about(), one, "the next one waits for its turn");
        assert_eq!(questions.next(|_, shards| u64::from(shards == Shards::COMMON)), 2);
        assert_eq!(questions.about(), one.with(two), "nobody has told of the first one");
        questions.draw(2, three);
        assert_eq!(questions.next(|_, _| 2), 3);
        assert_eq!(questions.about(), three);
    }

    #[test]
    fn a_reign_does_not_take_answers_to_the_one_before() {
        let questions = Questions::default();
        questions.begin_reign(1);
        let (before, _) = questions.draw(2, Shards::COMMON);
        questions.begin_reign(1);
        assert!(
            !questions.is_of_reign(before)
                && questions.is_of_reign(questions.draw(2, Shards::COMMON).0)
        );
        assert!(!questions.was_sent(u64::MAX), "an answer to a process whose clock was ahead");
    }
}
