//! Answers that last, so that who reads often from several replicas need not ask each time: read leases (Moraru, Andersen, Kaminsky: Paxos
//! Quorum Leases, 2014).
//!
//! Who is asked for it promises for a moment to show nothing that the asker lacks: replies here that wait for others at all wait for him as well.
//! Once all others have promised that, what he holds is all that anybody was ever shown, and he reads and writes without asking. Who writes
//! himself does not promise, so that his clients wait for whoever is quickest; then all ask each time.
//!
//! Invariants: a promise begins before it is looked at what was shown until then, and that is told with the answer; it ends later than it is relied
//! upon, on clocks whose speeds differ by less than a sixth; whoever hears somebody for the first time in his reign replies as if he had promised all:
//! he may have, before a restart.
//!
//! Where data is divided all this is so of each shard by itself, between those that may show something of it. Whoever is about to serve one waits
//! until all others know that, so nobody relies on less than all of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use trefoil_clock::{Lsn, RegionId, SHARDS, ShardId, Shards};
use trefoil_store::crdt::LastWrites;

use crate::sync::lock;

use super::{Mark, Quorum, has, numbers};

/// A promise holds for so long from when the question has come, milliseconds.
const PROMISED_MS: u64 = 120;
/// It is relied upon for so long from when the question was sent.
const RELIED_MS: u64 = 100;
/// It is asked for anew when less than this is left.
const ENDING_MS: u64 = 50;
/// Who has written does not promise for so long, and who was refused does not ask for it.
const REFUSED_MS: u64 = 1_000;
/// The same for who asks in vain, as somebody is slow or far away: each time for twice as long, up to this.
const REST_MS_MAX: u64 = 64_000;
/// Questions that are remembered.
const SENT_MAX: usize = 1_024;

/// A number for each shard, the common one for what is not divided.
pub(super) struct ByShard([AtomicU64; SHARDS as usize + 1]);

impl Default for ByShard {
    fn default() -> ByShard {
        ByShard([const { AtomicU64::new(0) }; _])
    }
}

impl ByShard {
    /// Of each of these.
    fn of(&self, shards: Shards) -> impl Iterator<Item = &AtomicU64> {
        shards.iter().map(|shard| &self.0[shard.0 as usize])
    }

    /// The least that it is of any of these. None: there are none.
    fn least(&self, shards: Shards) -> Option<u64> {
        self.of(shards).map(|number| number.load(Ordering::SeqCst)).min()
    }

    /// It is at least this for all of these from now on.
    fn raise(&self, shards: Shards, to: u64) {
        self.of(shards).for_each(|number| _ = number.fetch_max(to, Ordering::SeqCst));
    }
}

/// What one other replica has promised this one, and the other way round. Times are milliseconds of a clock that nobody sets.
#[derive(Default)]
pub(super) struct Promises {
    /// Replies here wait for it until then; 0: they don't.
    given_until: ByShard,
    /// Until then it shows nothing that is not here.
    taken_until: ByShard,
    /// Where in this log the last record stands that it has made; [`u64::MAX`]: one is being merged.
    made: ByShard,
    /// It counts the same replicas.
    counts_same: AtomicBool,
}

/// A question whose answers may yet come.
#[derive(Clone, Copy)]
struct Sent {
    question: u64,
    at_ms: u64,
    /// For these they are to last.
    wants: Shards,
}

/// What is known of all of them together.
#[derive(Default)]
pub(super) struct Leases {
    asking: Mutex<Asking>,
    /// Somebody was heard in this reign.
    hears: AtomicBool,
    /// Nobody is promised anything until then.
    promises_from: ByShard,
    /// What commands have asked about since that was last looked at.
    used: AtomicU64,
}

/// How others are asked for it.
#[derive(Default)]
struct Asking {
    /// Ascending.
    sent: VecDeque<Sent>,
    tries: BTreeMap<ShardId, Tries>,
    /// What commands asked about before [`Leases::used`], and until when.
    used: Shards,
    looked_ms: u64,
}

/// How it goes with a shard.
#[derive(Default)]
struct Tries {
    /// They are not asked before.
    from_ms: u64,
    /// Since when they have been, and have not all promised.
    in_vain_since: Option<u64>,
    /// For so long they were not asked, the last time that it was in vain.
    rested_ms: u64,
}

impl Tries {
    /// Whether others have been asked for a while, and have not all promised. Those who have would go on to wait for this one.
    fn is_in_vain(&mut self, leased_until: u64, steady_ms: u64) -> bool {
        if steady_ms < leased_until {
            self.in_vain_since = None;
            return false;
        }
        let is_in_vain = steady_ms > *self.in_vain_since.get_or_insert(steady_ms) + ENDING_MS;
        if is_in_vain {
            self.rest(steady_ms);
        }
        is_in_vain
    }

    /// Nobody is asked for a while.
    fn rest(&mut self, steady_ms: u64) {
        if steady_ms >= self.from_ms {
            self.rested_ms = (2 * self.rested_ms).clamp(REFUSED_MS, REST_MS_MAX);
            self.from_ms = steady_ms.saturating_add(self.rested_ms);
            self.in_vain_since = None;
        }
    }
}

impl Mark {
    /// Those of some shards of which it may show something.
    fn shown(&self, shards: Shards) -> Shards {
        shards.among(Shards::of_bits(self.shows.load(Ordering::SeqCst)))
    }

    /// Those of some shards where replies here wait for it.
    fn promised(&self, shards: Shards) -> Shards {
        let given_until = &self.promises.given_until.0;
        let is_promised =
            |shard: &ShardId| given_until[shard.0 as usize].load(Ordering::SeqCst) > 0;
        self.shown(shards).iter().filter(is_promised).collect()
    }

    /// Up to here it holds the log of this one, as far as that is about a shard. None: it does not hear that.
    pub(super) fn held(&self, shard: ShardId) -> Option<u64> {
        // In this order: what it holds is about no more than it hears.
        has(&self.hears, shard).then(|| self.holds.load(Ordering::Acquire))
    }
}

impl Quorum {
    /// Whether a command on some shards that reads from so many replicas has its answers already.
    #[must_use]
    pub fn is_leased(&self, replicas: usize, shards: Shards, steady_ms: u64) -> bool {
        steady_ms < self.leased_until(shards) && self.may_use_lease(replicas)
    }

    /// Whether all others have promised, of all that there is: then none of them writes.
    pub(crate) fn writes_alone(&self, steady_ms: u64) -> bool {
        self.copies.is_none() && steady_ms < self.leased_until(Shards::COMMON)
    }

    /// Who asks all replicas may miss nothing that one alone has shown, and who asks none needs no answers.
    fn may_use_lease(&self, replicas: usize) -> bool {
        (2..self.copies.unwrap_or(self.marks.len() + 1)).contains(&replicas)
    }

    /// Whether that ends soon, so that all are to be asked anew.
    pub fn lease_ends(&self, shards: Shards, steady_ms: u64) -> bool {
        steady_ms + ENDING_MS > self.leased_until(shards)
    }

    fn leased_until(&self, shards: Shards) -> u64 {
        let until = |mark: &Mark| mark.promises.taken_until.least(mark.shown(shards));
        self.marks.iter().filter_map(until).min().unwrap_or(0)
    }

    /// Whether another one may show something of any of these.
    pub(crate) fn shows(&self, region: RegionId, shards: Shards) -> bool {
        self.mark(region).is_some_and(|mark| !mark.shown(shards).is_empty())
    }

    /// Commands ask others about these.
    pub(super) fn on_use(&self, shards: Shards) {
        self.leases.used.fetch_or(shards.bits(), Ordering::Relaxed);
    }

    /// Whether there may be commands that have their answers then.
    fn may_lease(&self, shard: ShardId) -> bool {
        let is_there = |mark: &Mark| mark.is_heard.load(Ordering::Relaxed);
        let mut others = self.marks.iter().filter(|mark| has(&mark.shows, shard));
        // Where nobody waits for others to write nobody is to see all that was written.
        self.gates()
            && numbers(self.questions.needs()).any(|replicas| self.may_use_lease(replicas))
            && others.all(is_there)
    }

    /// A question leaves. To be called before it does. For which shards its answers are to last: all that have these are to be asked.
    pub(super) fn on_asks(&self, question: u64, steady_ms: u64) -> Shards {
        let asking = &mut *lock(&self.leases.asking);
        if let Some(last) = asking.sent.back().filter(|last| last.question >= question) {
            return last.wants;
        }
        // One question renews all that is in use.
        let used = Shards::of_bits(self.leases.used.load(Ordering::Relaxed));
        let in_use = used.with(asking.used).among(self.here());
        if steady_ms >= asking.looked_ms + RELIED_MS {
            (asking.used, asking.looked_ms) = (used, steady_ms);
            self.leases.used.fetch_and(!used.bits(), Ordering::Relaxed);
        }
        let mut wants = |shard: &ShardId| {
            let tries = asking.tries.entry(*shard).or_default();
            steady_ms >= tries.from_ms
                && self.may_lease(*shard)
                && !tries.is_in_vain(self.leased_until((*shard).into()), steady_ms)
        };
        let wants = in_use.iter().filter(|shard| wants(shard)).collect();
        if asking.sent.len() >= SENT_MAX {
            asking.sent.pop_front();
        }
        asking.sent.push_back(Sent { question, at_ms: steady_ms, wants });
        wants
    }

    /// A question is answered, and all that the answer speaks of is here.
    pub(super) fn on_answer(&self, mark: &Mark, question: u64, leases: Shards, steady_ms: u64) {
        let asking = &mut *lock(&self.leases.asking);
        let Ok(at) = asking.sent.binary_search_by_key(&question, |sent| sent.question) else {
            return;
        };
        let Sent { at_ms, wants, .. } = asking.sent[at];
        let wants = mark.shown(wants);
        mark.promises.taken_until.raise(wants.among(leases), at_ms.saturating_add(RELIED_MS));
        for shard in wants.iter() {
            let tries = asking.tries.entry(shard).or_default();
            if !leases.has(shard) {
                tries.from_ms = tries.from_ms.max(steady_ms.saturating_add(REFUSED_MS));
                tries.in_vain_since = None;
            } else if steady_ms > at_ms + ENDING_MS {
                tries.rest(steady_ms);
            } else if steady_ms < self.leased_until(shard.into()) {
                (tries.in_vain_since, tries.rested_ms) = (None, 0);
            }
        }
    }

    /// Somebody asks for an answer that lasts. For which shards that is promised: what was shown until now is to be looked at only then.
    pub(super) fn promise(&self, mark: &Mark, wants: Shards, steady_ms: u64) -> Shards {
        let from = |shard: &ShardId| self.leases.promises_from.least((*shard).into());
        let may_promise =
            |shard: &ShardId| steady_ms < u64::MAX - PROMISED_MS && from(shard) <= Some(steady_ms);
        let promised: Shards = mark.shown(wants).iter().filter(may_promise).collect();
        mark.promises.given_until.raise(promised, steady_ms.saturating_add(PROMISED_MS));
        fence(Ordering::SeqCst);
        promised
    }

    /// Another one is heard. Before anything of that can be shown: if it is the first one, others may rely on what this one has promised before a
    /// restart, or on what was promised by who did not count this one.
    pub(super) fn on_heard(&self, steady_ms: u64) {
        let hears = &self.leases.hears;
        // Without a clock nobody promises.
        if steady_ms < u64::MAX && !hears.load(Ordering::Acquire) {
            hears.store(true, Ordering::Release);
            let until = steady_ms.saturating_add(PROMISED_MS);
            let given = self.marks.iter().map(|mark| &mark.promises.given_until);
            given.for_each(|given| given.raise(Shards::ALL, until));
        }
    }

    /// Another reign begins: what was promised to the one before is over, and others may have promised what this one does not know of.
    pub(super) fn forget_promises(&self) {
        self.leases.hears.store(false, Ordering::Release);
        let taken = self.marks.iter().flat_map(|mark| mark.promises.taken_until.of(Shards::ALL));
        taken.for_each(|taken| taken.store(0, Ordering::Release));
    }

    /// Another one listens here, and counts these replicas, or others.
    pub(crate) fn on_listens(&self, region: RegionId, counts_same: bool) {
        if let Some(mark) = self.mark(region) {
            mark.promises.counts_same.store(counts_same, Ordering::Release);
        }
    }

    /// Whether an answer that was promised to last may say so.
    pub(super) fn counts_same(&self, region: RegionId) -> bool {
        self.mark(region).is_some_and(|mark| mark.promises.counts_same.load(Ordering::Acquire))
    }

    /// Merges something of a shard that was made by a replica, or by any of them; `last` is the last record of this log then.
    pub fn merging<T>(
        &self,
        (by, shard): (Option<RegionId>, ShardId),
        last: impl Fn() -> Lsn,
        merge: impl FnOnce() -> T,
    ) -> T {
        // What this one has lost and gets back from others may be nowhere else.
        let by = by.filter(|by| self.mark(*by).is_some());
        let set = |made: u64| {
            let marks = self.marks.iter().filter(|mark| by.is_none_or(|by| mark.of == by));
            let of_shard = marks.filter_map(|mark| mark.promises.made.0.get(shard.0 as usize));
            of_shard.for_each(|it| it.store(made, Ordering::SeqCst));
        };
        set(u64::MAX);
        let merged = merge();
        set(last().0);
        merged
    }

    /// Who was promised something of a shard has to hold the log up to here, but for what he made himself.
    fn owed(&self, to: &Mark, shard: ShardId, written: &LastWrites) -> u64 {
        let others = self.marks.iter().filter(|mark| mark.of != to.of);
        let about = Shards::COMMON.with(shard.into());
        let made = others.flat_map(|mark| mark.promises.made.of(about));
        made.fold(written.of(shard).0, |owed, made| owed.max(made.load(Ordering::SeqCst)))
    }

    /// Replies wait until a replica holds the log up to here, which it is to be asked for. None: they don't.
    pub(crate) fn owes(&self, region: RegionId, written: &LastWrites) -> Option<Lsn> {
        let mark = self.mark(region).filter(|_| self.gates())?;
        let promised = mark.promised(Shards::ALL);
        let owed = promised.iter().map(|shard| self.owed(mark, shard, written)).max()?;
        (mark.holds.load(Ordering::Acquire) < owed).then_some(Lsn(owed))
    }

    /// Replies on some shards may leave that show records up to this one, as far as anybody was promised something. `written` is read before it is
    /// looked at who made what.
    pub(super) fn promised(&self, shards: Shards, written: impl FnOnce() -> LastWrites) -> Lsn {
        fence(Ordering::SeqCst);
        if !self.has_promised(shards) {
            return Lsn(u64::MAX);
        }
        let written = written();
        let shown = self.marks.iter().flat_map(|mark| {
            let written = &written;
            mark.promised(shards).iter().map(move |shard| {
                let holds = mark.held(shard).unwrap_or(0);
                if holds >= self.owed(mark, shard, written) {
                    holds.max(written.end.0)
                } else {
                    holds
                }
            })
        });
        Lsn(shown.min().unwrap_or(u64::MAX))
    }

    pub(super) fn has_promised(&self, shards: Shards) -> bool {
        self.marks.iter().any(|mark| !mark.promised(shards).is_empty())
    }

    /// Ends promises whose time is over. Whether replies may have waited for one. To be asked some times a second.
    pub(crate) fn end_promises(&self, steady_ms: u64) -> bool {
        let end = |given: &&AtomicU64| {
            let until = given.load(Ordering::SeqCst);
            (1..=steady_ms).contains(&until)
                && given.compare_exchange(until, 0, Ordering::SeqCst, Ordering::SeqCst).is_ok()
        };
        let given = self.marks.iter().flat_map(|mark| mark.promises.given_until.of(Shards::ALL));
        let ended = given.filter(end).count() > 0;
        if ended {
            self.releases.fetch_add(1, Ordering::SeqCst);
        }
        ended
    }

    /// A client writes something of these here: who writes promises nothing of that for a while.
    pub fn on_writes(&self, shards: Shards, steady_ms: u64) {
        let promises_from = &self.leases.promises_from;
        if promises_from.least(shards) < Some(steady_ms.saturating_add(REFUSED_MS / 2)) {
            promises_from.raise(shards, steady_ms.saturating_add(REFUSED_MS));
        }
    }
}
