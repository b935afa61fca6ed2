//! Quorums of replicas that all write: how many of them hold what was written here, and how many have told all that they held
//! when they were asked.
//!
//! No values are sent around to be compared. Whoever has heard another one's log up to some place holds all that the other one
//! held there. So a write is held by a quorum once enough others have heard this log up to it; and who reads asks where
//! the others stand, and answers once he has heard enough of them up to there. One question serves all who wait for one.
//!
//! A replica that is named and has never been heard counts once it is: so one can be added while all others go on. Whoever counts it and
//! whoever does not yet need sets that meet, as long as one is added at a time.
//!
//! Invariants: a question is answered behind all that was acknowledged when it came; what is said to be held is in the log of who says
//! so, and on disk if `fsync` is `always`; what commands go by never goes back within a reign.

mod leases;
mod participants;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use trefoil_clock::{Epoch, Lsn, Position, RegionId, ShardId, Shards, VersionVector};
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::{LOCAL, QUORUMS, Quorums, quorum};
use trefoil_store::crdt::{LastWrites, ShardOwnership};
use trefoil_wire::peer::Tell;

use super::questions::Questions;
use super::staleness::Staleness;
use crate::sync::lock;
use leases::{Leases, Promises};
pub use participants::{Lack, Need};

/// So much of what was told waits for others' records, and so many questions for answers; then the last of them is taken for one.
const TOLD_MAX: usize = 64;

/// See the module.
pub struct Quorum {
    own: RegionId,
    /// So many replicas have each shard. None: all have everything.
    copies: Option<usize>,
    /// What clients read and write here.
    here: AtomicU64,
    /// Shards that were let go: others hold all that was written to them here, and say nothing of it any more.
    left: AtomicU64,
    others: Mutex<BTreeMap<RegionId, Other>>,
    /// Of each of them, in their order.
    marks: Box<[Mark]>,
    questions: Questions,
    /// Others that count.
    counted: AtomicUsize,
    /// Replies wait for so many replicas: a bit for each word of [`QUORUMS`] that somebody has said.
    gates: AtomicU64,
    /// Another number whenever replies may leave for that reason.
    releases: AtomicU64,
    /// Another one waits for what is held here.
    is_awaited: AtomicBool,
    /// All others are asked, not only as many as commands need.
    asks_all: AtomicBool,
    leases: Leases,
    staleness: Mutex<Staleness>,
}

/// What commands go by of another replica.
struct Mark {
    of: RegionId,
    /// It lies in the same zone.
    is_near: bool,
    is_heard: AtomicBool,
    /// See [`Other::is_new`].
    is_new: AtomicBool,
    /// Shards that clients read and write there.
    serves: AtomicU64,
    /// These, and those whose records it keeps for others: of anything else it has no say.
    has: AtomicU64,
    /// What is to lie there.
    share: Shards,
    /// It takes over others, or is yet to, and hears late what is written meanwhile.
    takes: AtomicBool,
    /// Of these it may show something to clients, see [`Moves::shows`].
    ///
    /// [`Moves::shows`]: super::moves::Moves::shows
    shows: AtomicU64,
    /// What it hears of this log.
    hears: AtomicU64,
    /// Up to here it holds this log.
    holds: AtomicU64,
    /// Up to this question it has told what it held, and that is held here.
    answered: AtomicU64,
    promises: Promises,
}

/// What is known of another replica.
#[derive(Default)]
struct Other {
    is_heard: bool,
    /// What is heard of its log.
    hears: Shards,
    /// It is new, and does not count before it is heard.
    is_new: bool,
    /// Its questions, from the last one on that was answered.
    asked: VecDeque<Asked>,
    /// That one.
    answered: u64,
    /// What it has told, and waits for records of others that it had seen.
    told: VecDeque<Told>,
    /// Places of its log that are held here, once this log has the record that stands behind.
    merged: VecDeque<(Position, Lsn)>,
    /// The last one of these that is in this log.
    said: Position,
}

/// A question of another replica.
#[derive(Clone, Copy, Default)]
struct Asked {
    question: u64,
    /// Up to here this log answers it.
    needs: Lsn,
    /// For these shards the answer lasts.
    leases: Shards,
}

/// All was taken in that a replica has told up to some place.
#[derive(Clone, Debug)]
pub(super) struct Told {
    /// The place in its log.
    pub(super) at: Position,
    /// What it held there.
    pub(super) clock: VersionVector,
    /// The last question that this answers.
    pub(super) answers: u64,
    /// See [`Tell::leases`].
    pub(super) leases: Shards,
}

/// What a replica is to be told besides what was written.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Says {
    /// See [`Tell::shards`].
    pub shards: Shards,
    /// See [`Tell::holds`].
    pub holds: Position,
    /// See [`Tell::waits`].
    pub waits: bool,
    /// See [`Tell::asks`].
    pub asks: u64,
    /// See [`Tell::wants_leases`].
    pub wants_leases: Shards,
    /// See [`Tell::answers`].
    pub answers: u64,
    /// See [`Tell::leases`].
    pub leases: Shards,
}

impl Says {
    /// A message that says only this.
    #[must_use]
    pub fn tell(self) -> Tell<'static> {
        let Says { shards, holds, waits, asks, wants_leases, answers, leases } = self;
        let [shards, wants_leases, leases] = [shards, wants_leases, leases].map(Shards::bits);
        Tell { shards, holds, waits, asks, wants_leases, answers, leases, ..Tell::default() }
    }
}

/// What a message says before it is taken in.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Said {
    /// There is another question.
    pub(super) asks: bool,
    /// Replies may leave that could not before.
    pub(super) releases: bool,
}

/// What has changed by what was heard.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct News {
    /// Commands that wait for answers may go on.
    pub(super) answered: bool,
    /// Somebody may be told that more is held here.
    pub(super) merged: bool,
}

impl Quorum {
    pub(super) fn new(map: &RegionMap) -> Quorum {
        // What is divided lies nowhere before somebody says so.
        let shards = if map.copies().is_some() { Shards::COMMON } else { Shards::ALL };
        let divided = Shards::ALL.without(shards);
        let mark = |of| {
            let (is_heard, is_new, takes, holds, answered, promises) = Default::default();
            let [serves, has, hears] = [(); 3].map(|()| AtomicU64::new(shards.bits()));
            let shows = AtomicU64::new(Shards::ALL.bits());
            let is_near = map.is_near(of);
            Mark {
                of,
                is_near,
                is_heard,
                is_new,
                serves,
                has,
                share: map.shards_of(of).among(divided),
                takes,
                shows,
                hears,
                holds,
                answered,
                promises,
            }
        };
        let marks: Box<[Mark]> = map.others().map(mark).collect();
        let other = || Other { hears: shards, ..Other::default() };
        let others = map.others().map(|region| (region, other())).collect();
        let (left, questions, gates, releases, staleness) = Default::default();
        let (is_awaited, asks_all, leases) = Default::default();
        Quorum {
            own: map.own(),
            copies: map.copies(),
            here: AtomicU64::new(Shards::COMMON.bits()),
            left,
            others: Mutex::new(others),
            counted: AtomicUsize::new(marks.len()),
            marks,
            questions,
            gates,
            releases,
            is_awaited,
            asks_all,
            leases,
            staleness,
        }
    }

    /// So many replicas of each key there are, this one included.
    #[must_use]
    pub fn replicas(&self) -> usize {
        let all = self.counted.load(Ordering::Relaxed) + 1;
        self.copies.map_or(all, |copies| copies.min(all))
    }

    /// What a word of [`trefoil_config::settings::QUORUMS`] means of them.
    pub fn number(&self, word: u8) -> u8 {
        quorum(word, self.replicas())
    }

    /// What clients read and write here; what is common to all, where data is not divided.
    #[inline]
    #[must_use]
    pub fn here(&self) -> Shards {
        Shards::of_bits(self.here.load(Ordering::Relaxed))
    }

    pub(super) fn set_here(&self, shards: Shards) {
        self.left.fetch_and(!shards.bits(), Ordering::AcqRel);
        self.here.store(shards.bits(), Ordering::Relaxed);
    }

    /// A shard does not lie here any more, and all that have it hold what was written here.
    pub(super) fn on_left(&self, shard: ShardId) {
        self.left.fetch_or(Shards::from(shard).bits(), Ordering::AcqRel);
        self.releases.fetch_add(1, Ordering::SeqCst);
    }

    fn mark(&self, region: RegionId) -> Option<&Mark> {
        self.marks.iter().find(|mark| mark.of == region)
    }

    /// This lies with another one, and of no more than these it may show something.
    pub(super) fn on_lies(&self, region: RegionId, holdings: ShardOwnership, shows: Shards) {
        if let Some(mark) = self.mark(region) {
            let serves = holdings.serves.with(Shards::COMMON);
            mark.serves.store(serves.bits(), Ordering::Release);
            mark.has.store(serves.with(holdings.keeps).bits(), Ordering::Release);
            mark.takes.store(!serves.includes(mark.share), Ordering::Relaxed);
            mark.shows.store(shows.with(Shards::COMMON).bits(), Ordering::SeqCst);
        }
        // What it has told of a shard that it has let go counts no more, and it may have been the only one that held that.
        let has = holdings.serves.with(holdings.keeps).with(Shards::COMMON);
        for told in lock(&self.others).get_mut(&region).into_iter().flat_map(|it| &mut it.told) {
            told.clock = told.clock.within(has);
        }
    }

    /// What clients read and write at another one.
    pub(super) fn serves(&self, region: RegionId) -> Shards {
        let serves = self.mark(region).map(|mark| mark.serves.load(Ordering::Acquire));
        Shards::of_bits(serves.unwrap_or(0))
    }

    /// Whether another one takes over shards now: it hears late what is written meanwhile.
    pub(super) fn takes(&self, region: RegionId) -> bool {
        self.mark(region).is_some_and(|mark| mark.takes.load(Ordering::Relaxed))
    }

    /// Another one begins to tell its log of these shards.
    pub(super) fn on_begins(&self, region: RegionId, shards: Shards) {
        if let Some(other) = lock(&self.others).get_mut(&region) {
            other.hears = shards;
        }
    }

    /// The last question that another one has answered.
    pub(super) fn answered_by(&self, region: RegionId) -> u64 {
        self.mark(region).map_or(0, |mark| mark.answered.load(Ordering::Acquire))
    }

    /// How far so many replicas of each of these shards have come, this one included, which has all.
    fn by_count(
        &self,
        replicas: usize,
        shards: Shards,
        of: impl Fn(&Mark, ShardId) -> Option<u64>,
    ) -> u64 {
        let of_shard = |shard| {
            let others = self.others_needed(replicas, shard);
            if others == 0 {
                return u64::MAX;
            }
            let each = || self.with(replicas, shard).filter_map(|mark| of(mark, shard));
            if others == 1 {
                return each().max().unwrap_or(0);
            }
            let are_enough = |far: &u64| each().filter(|other| other >= far).count() >= others;
            each().filter(are_enough).max().unwrap_or(0)
        };
        shards.iter().map(of_shard).min().unwrap_or(u64::MAX)
    }

    /// Up to which record so many replicas of some shards hold this log, this one included.
    #[must_use]
    pub fn held(&self, replicas: usize, shards: Shards) -> Lsn {
        Lsn(self.by_count(replicas, self.without_left(shards), Mark::held))
    }

    /// Those of some shards of which others may lack something.
    fn without_left(&self, shards: Shards) -> Shards {
        shards.without(Shards::of_bits(self.left.load(Ordering::Acquire)))
    }

    /// The same for replies.
    pub(crate) fn released(
        &self,
        replicas: usize,
        shards: Shards,
        written: impl Fn() -> LastWrites,
    ) -> Lsn {
        if replicas <= 1 {
            return Lsn(u64::MAX);
        }
        let held = self.held_or_made(replicas, shards, &written);
        // Who reads from replicas of any zone may miss what was written within one.
        let is_apart = replicas == LOCAL.into() && self.marks.iter().any(|mark| !mark.is_near);
        if is_apart { held } else { held.min(self.promised(self.without_left(shards), written)) }
    }

    /// Up to which record so many replicas hold this log, or have made what is in it.
    fn held_or_made(
        &self,
        replicas: usize,
        shards: Shards,
        written: impl FnOnce() -> LastWrites,
    ) -> Lsn {
        if replicas != 2 {
            return self.held(replicas, shards);
        }
        let written = written();
        let of_shard = |shard: ShardId| {
            let held = self.held(replicas, shard.into());
            // What others wrote they hold, too.
            if held >= written.of(shard) { held.max(written.end) } else { held }
        };
        shards.iter().map(of_shard).min().unwrap_or(Lsn(u64::MAX))
    }

    /// Up to which question so many replicas of some shards have told what they held, this one included.
    #[must_use]
    pub fn answered(&self, replicas: usize, shards: Shards) -> u64 {
        let answered = |mark: &Mark, _| Some(mark.answered.load(Ordering::Acquire));
        self.by_count(replicas, shards, answered)
    }

    /// Somebody needs answers of so many replicas of some shards to the next question. Its number, and whether that is new.
    pub fn draw(&self, replicas: u8, shards: Shards) -> (u64, bool) {
        self.on_use(shards);
        self.questions.draw(replicas, shards)
    }

    /// From now on all others are asked, or only as many as commands need.
    pub(super) fn set_asks_all(&self, asks_all: bool) {
        self.asks_all.store(asks_all, Ordering::Relaxed);
    }

    pub(crate) fn asks_all(&self) -> bool {
        self.asks_all.load(Ordering::Relaxed)
    }

    /// What questions are about.
    pub(crate) fn asks_about(&self) -> Shards {
        self.questions.about()
    }

    /// Whether a question was drawn in this reign.
    pub fn is_of_reign(&self, question: u64) -> bool {
        self.questions.is_of_reign(question)
    }

    /// From now on replies may wait for as many replicas as this word of [`QUORUMS`] means, this one included.
    pub fn gate(&self, word: u8) {
        self.gates.fetch_or(bit(word.into()), Ordering::Relaxed);
    }

    /// For how many replies may wait: a bit for each number.
    fn waited_for(&self) -> u64 {
        let gates = self.gates.load(Ordering::Relaxed);
        let words = (0..QUORUMS.len() as u8).filter(|word| gates & bit((*word).into()) != 0);
        words.fold(0, |numbers, word| numbers | bit(self.number(word).into()))
    }

    /// Whether some wait for others.
    #[must_use]
    pub fn gates(&self) -> bool {
        // The first word means this replica alone.
        self.gates.load(Ordering::Relaxed) & !bit(0) != 0
    }

    /// The fewest replicas that replies wait for, as one of [`QUORUMS`]. None: that is not all that decides, as it differs from shard to
    /// shard what others hold, or from zone to zone.
    pub(crate) fn fewest(&self) -> Option<u8> {
        let waited_for = self.waited_for();
        let decides = self.copies.is_none() && waited_for & bit(LOCAL.into()) == 0;
        decides.then(|| waited_for.max(bit(1)).trailing_zeros() as u8 - 1)
    }

    /// Another number whenever replies may leave because others hold more.
    #[must_use]
    pub fn releases(&self) -> u64 {
        self.releases.load(Ordering::SeqCst)
    }

    /// Whether somebody waits for what is written to this log.
    pub(crate) fn is_awaited(&self) -> bool {
        self.gates() || self.is_awaited.load(Ordering::Relaxed)
    }

    /// Another reign begins at this time, Unix milliseconds: what others held of the one before says nothing, and what they answer to a
    /// process that is gone.
    pub(super) fn begin_reign(&self, wall_ms: u64) {
        let before = self.questions.begin_reign(wall_ms);
        self.forget_promises();
        let _changes = lock(&self.others);
        for mark in &self.marks {
            mark.holds.store(0, Ordering::Release);
            mark.answered.fetch_max(before, Ordering::AcqRel);
            mark.shows.store(Shards::ALL.bits(), Ordering::SeqCst);
        }
    }

    /// A replica can be heard from now on, or no more.
    pub(super) fn set_heard(&self, region: RegionId, is_heard: bool) {
        self.change(|other, of| {
            if of == region {
                (other.is_heard, other.is_new) = (is_heard, other.is_new && !is_heard);
            }
        });
    }

    /// These have written by now, as far as is known here. If only the last one that is named has not, it is new.
    pub(super) fn begin(&self, known: &BTreeSet<RegionId>) {
        let mut unknown: Vec<RegionId> = Vec::new();
        let mut last = None;
        self.change(|_, of| {
            unknown.extend((!known.contains(&of)).then_some(of));
            last = Some(of);
        });
        let new = last.filter(|last| !known.is_empty() && unknown == [*last]);
        self.change(|other, of| other.is_new = Some(of) == new && !other.is_heard);
    }

    fn change(&self, mut change: impl FnMut(&mut Other, RegionId)) {
        let mut others = lock(&self.others);
        for ((region, other), mark) in others.iter_mut().zip(&self.marks) {
            change(other, *region);
            mark.is_heard.store(other.is_heard, Ordering::Relaxed);
            mark.is_new.store(other.is_new, Ordering::Relaxed);
        }
        let counted = others.values().filter(|other| !other.is_new).count();
        self.counted.store(counted, Ordering::Relaxed);
    }

    /// What a replica asked and told over its last link counts no more: it may be another process that comes next.
    pub(super) fn leave(&self, region: RegionId) {
        if let Some(other) = lock(&self.others).get_mut(&region) {
            let Other { is_heard, is_new, hears, .. } = *other;
            *other = Other { is_heard, is_new, hears, ..Other::default() };
        }
    }

    /// A message has come, and nothing of it was taken in yet.
    pub(super) fn on_message(&self, region: RegionId, tell: &Tell<'_>, now: &Now<'_>) -> Said {
        if lock(&self.others).get(&region).is_some_and(|other| other.is_new) {
            // It counts before what it holds does.
            self.set_heard(region, true);
        }
        let mut others = lock(&self.others);
        let Some((other, mark)) = others.get_mut(&region).zip(self.mark(region)) else {
            return Said::default();
        };
        self.on_heard(now.steady_ms);
        let asks = tell.asks > other.asked.back().map_or(0, |last| last.question);
        if asks {
            let leases = self.promise(mark, Shards::of_bits(tell.wants_leases), now.steady_ms);
            // What is shown before that may be anything that there is.
            let needs = if leases.is_empty() { now.end } else { (now.last)() };
            if other.asked.len() >= TOLD_MAX {
                other.asked.pop_back();
            }
            other.asked.push_back(Asked { question: tell.asks, needs, leases });
        }
        if tell.waits {
            self.is_awaited.store(true, Ordering::Relaxed);
        }
        // Where data is divided, whoever waits has to look himself: it differs from shard to shard.
        let held_before = self.copies.is_none().then(|| self.held_by_gates());
        if mark.hears.load(Ordering::Relaxed) != tell.shards {
            // What it held of less says nothing of more.
            mark.holds.store(0, Ordering::Release);
            mark.hears.store(tell.shards, Ordering::Release);
        }
        let is_news = tell.holds.epoch == now.epoch
            && mark.holds.fetch_max(tell.holds.lsn.0, Ordering::AcqRel) < tell.holds.lsn.0;
        let releases = is_news
            && self.gates()
            && (held_before.is_none_or(|before| self.held_by_gates() != before)
                || self.has_promised(Shards::COMMON));
        if releases {
            self.releases.fetch_add(1, Ordering::SeqCst);
        }
        Said { asks, releases }
    }

    /// Another number whenever more is held by as many as somebody waits for.
    fn held_by_gates(&self) -> u64 {
        let waited_for = self.waited_for();
        let held =
            numbers(waited_for & !bit(1)).map(|replicas| self.held(replicas, Shards::COMMON).0);
        held.fold(0, u64::wrapping_add)
    }

    /// All of a message was taken in.
    pub(super) fn on_told(&self, region: RegionId, told: Told) {
        let mut others = lock(&self.others);
        let Some(other) = others.get_mut(&region) else { return };
        if other.told.len() >= TOLD_MAX {
            other.told.pop_back();
        }
        // An answer to a process that is gone is none.
        let answers = if self.questions.was_sent(told.answers) { told.answers } else { 0 };
        other.told.push_back(Told { answers, ..told });
    }

    /// Whether a question waits for the answers to the one before it.
    pub(super) fn has_question(&self) -> bool {
        self.questions.is_wanted()
    }

    /// Whether anything that was told waits for more.
    pub(super) fn has_told(&self) -> bool {
        lock(&self.others).values().any(|other| !other.told.is_empty())
    }

    /// This is held here by now; `merged` is the last record that came of what others have told.
    pub(super) fn look(&self, clock: &VersionVector, merged: Lsn, steady_ms: u64) -> News {
        let (mut others, mut news) = (lock(&self.others), News::default());
        for (other, mark) in others.values_mut().zip(&self.marks) {
            while let Some(told) = other.told.pop_front_if(|told| clock.includes(&told.clock)) {
                let before = mark.answered.fetch_max(told.answers, Ordering::AcqRel);
                if before < told.answers {
                    news.answered = true;
                    self.on_answer(mark, told.answers, told.leases, steady_ms);
                }
                if told.at.lsn > Lsn::ZERO {
                    if other.merged.len() >= TOLD_MAX {
                        other.merged.pop_back();
                    }
                    other.merged.push_back((told.at, merged));
                    news.merged = true;
                }
            }
        }
        news
    }

    /// Looks how long others take to hold what was written here up to this record. Whether all are to say how far they are.
    pub(super) fn watch(&self, written: Lsn, now_ms: u64) -> bool {
        let held = |others| self.held(others + 1, Shards::COMMON);
        self.gates()
            && lock(&self.staleness).look(
                self.counted.load(Ordering::Relaxed),
                written,
                held,
                now_ms,
            )
    }

    /// How many of a million reads elsewhere miss a write that was acknowledged so long ago, where so many replicas take part. None: that
    /// is not known, or depends on the zone.
    #[must_use]
    pub fn missed(&self, quorums: Quorums, after_ms: u64) -> Option<u64> {
        if quorums.are_local() { None } else { lock(&self.staleness).missed(quorums, after_ms) }
    }

    /// So many replicas have to answer or to hold something, at most, this one included.
    pub(crate) fn most(&self) -> (usize, usize) {
        let most = |bits: u64| match bits.max(1).ilog2() as usize {
            // Who needs those nearby and who needs any have what they need once all have told.
            most if most == LOCAL.into() && bits & !bit(most) > bit(1) => {
                self.copies.unwrap_or(self.marks.len() + 1)
            }
            most => most,
        };
        (most(self.questions.needs()), most(self.waited_for()))
    }

    /// The question that is to be sent now, if it was not, and for which shards answers to it are to last.
    #[must_use]
    pub fn question(&self, steady_ms: u64) -> (u64, Shards) {
        let question = self.questions.next(|replicas, shards| self.answered(replicas, shards));
        (question, self.on_asks(question, steady_ms))
    }

    /// Whether a replica waits for an answer that takes more of this log than it was `told`.
    pub(super) fn is_asked_by(&self, region: RegionId, told: Lsn) -> bool {
        let others = lock(&self.others);
        others.get(&region).is_some_and(|other| other.asked.iter().any(|it| it.needs > told))
    }

    /// Whether the last question of a replica was not answered, over whatever link.
    pub(super) fn owes_answer(&self, region: RegionId) -> bool {
        let is_open =
            |other: &Other| other.asked.back().is_some_and(|it| it.question > other.answered);
        lock(&self.others).get(&region).is_some_and(is_open)
    }

    /// What a replica is to be told that has been told this log up to `told`.
    pub fn says(&self, region: RegionId, told: Lsn, acknowledged: Lsn, waits: bool) -> Says {
        let mut others = lock(&self.others);
        let Some(other) = others.get_mut(&region) else { return Says::default() };
        while let Some((at, _)) = other.merged.pop_front_if(|(_, own)| *own <= acknowledged) {
            other.said = at;
        }
        let is_answered = |asked: &Asked| told >= asked.needs && told > Lsn::ZERO;
        if let Some(last) = other.asked.iter().rposition(is_answered) {
            other.asked.drain(..last);
        }
        let answered = other.asked.front().filter(|it| is_answered(it)).copied();
        let answered = answered.unwrap_or_default();
        other.answered = other.answered.max(answered.question);
        Says {
            shards: other.hears,
            holds: other.said,
            waits,
            answers: answered.question,
            leases: if self.counts_same(region) { answered.leases } else { Shards::NONE },
            ..Says::default()
        }
    }
}

/// How this replica stands when a message comes.
pub(super) struct Now<'n> {
    /// The epoch in which its log goes on.
    pub(super) epoch: Epoch,
    /// The last record that somebody may know of.
    pub(super) end: Lsn,
    /// The last record that there is.
    pub(super) last: &'n dyn Fn() -> Lsn,
    /// Milliseconds of a clock that nobody sets; [`u64::MAX`]: there is none.
    pub(super) steady_ms: u64,
}

/// Whether a set of shards has one.
fn has(shards: &AtomicU64, shard: ShardId) -> bool {
    Shards::of_bits(shards.load(Ordering::Acquire)).has(shard)
}

/// Stands for a number of replicas.
pub(super) fn bit(replicas: usize) -> u64 {
    1 << replicas.min(63)
}

/// The numbers that some bits stand for, ascending.
pub(super) fn numbers(bits: u64) -> impl Iterator<Item = usize> {
    (0..(u64::BITS - bits.leading_zeros()) as usize).filter(move |number| bits & bit(*number) != 0)
}

#[cfg(test)]
mod tests;
