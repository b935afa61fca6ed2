//! What other replicas are asked for besides hearing what is written, in one round of telling them.

use trefoil_clock::{Lsn, RegionId, ShardId, Shards};
use trefoil_store::crdt::LastWrites;

use super::{Quorum, Says, Spares};
use crate::replica::Replica;

/// Whether all are asked what they hold, and to hold what is written, or only as many as are needed.
#[derive(Default)]
pub(crate) struct Asked {
    questions: Spares,
    writes: Spares,
    /// What too few held when that was last waited for: of each shard the last record.
    awaited: Vec<(ShardId, Lsn)>,
    /// So often that was waited for.
    waits: u64,
}

impl Asked {
    /// Too few hold all up to `awaited`; this much is `held`. Whether the others are to be asked as well.
    fn is_late(
        &mut self,
        awaited: impl Iterator<Item = (ShardId, Lsn)>,
        held: impl Fn(ShardId) -> Lsn,
        now_ms: u64,
    ) -> bool {
        self.awaited.retain(|(shard, last)| held(*shard) < *last);
        let over = self.waits - u64::from(!self.awaited.is_empty());
        if self.awaited.is_empty() {
            self.awaited.extend(awaited);
            self.waits += u64::from(!self.awaited.is_empty());
        }
        self.writes.are_needed(self.waits, over, now_ms)
    }

    /// When the others may have to be asked as well, if nothing comes.
    pub(crate) fn look_at_ms(&self) -> Option<u64> {
        [&self.questions, &self.writes].into_iter().filter_map(Spares::look_at_ms).min()
    }
}

/// See the module.
pub(crate) struct Round<'q> {
    quorum: &'q Quorum,
    /// The last record that is held here for good.
    commit: Lsn,
    /// What is said of other records may be old: another node may lead.
    may_answer: bool,
    question: u64,
    about: Shards,
    asks_all: bool,
    /// For these shards the answers are to last.
    wants_leases: Shards,
    written: LastWrites,
    /// Replies may wait until others hold what was written here.
    waits: bool,
    /// Too few are known to hold all of these.
    awaited: Shards,
    /// So many replicas have to answer, and to hold what is written, at most.
    reads: usize,
    writes: usize,
    /// All others have promised that they do not write.
    writes_alone: bool,
    /// Writes are held later than usual.
    is_late: bool,
    /// That, or answers that are late, is more than a hiccup.
    one_hangs: bool,
    /// It is measured how long all take to hold a write.
    watches: bool,
    /// Nobody has said in time that he holds the log up to here.
    late: Option<Lsn>,
}

/// What replies wait for of one replica, in a round.
#[derive(Clone, Copy)]
pub(crate) struct Due {
    region: RegionId,
    /// It was promised that nothing is shown before it holds the log up to here.
    owed: Option<Lsn>,
    /// They wait until it holds more.
    is_awaited: bool,
}

impl<'q> Round<'q> {
    /// A round begins.
    pub(crate) fn begin(
        node: &Replica,
        quorum: &'q Quorum,
        (asked, commit): (&mut Asked, Lsn),
        now_ms: u64,
    ) -> Round<'q> {
        let steady_ms = node.control_plane.lease.now_ms();
        let (question, wants_leases) = quorum.question(steady_ms);
        let (reads, writes) = quorum.most();
        let about = quorum.asks_about();
        let is_late = asked.questions.are_needed(question, quorum.answered(reads, about), now_ms);
        let asks_all = is_late || quorum.asks_all();
        // Of what others wrote only the writer and this one are known to hold it.
        let awaits_merged = writes > 2;
        let written = node.keyspace.written();
        let last = |shard| if awaits_merged { written.end } else { written.of(shard) };
        let held = |shard: ShardId| quorum.held(writes, shard.into());
        let is_lacking = |shard: &ShardId| held(*shard) < last(*shard);
        // Also of those whose clients are sent elsewhere by now.
        let here = node.keyspace.holdings().map_or(Shards::COMMON, |holdings| holdings.serves);
        let lacking: Shards = here.iter().filter(is_lacking).collect();
        let awaited = if awaits_merged { here } else { lacking };
        let watches = quorum.watch(written.last(), now_ms);
        let ends = lacking.iter().map(|shard| (shard, last(shard)));
        let is_late = asked.is_late(ends, held, now_ms);
        let late = lacking.iter().map(last).max().filter(|_| is_late);
        let writes_alone = quorum.writes_alone(steady_ms);
        let waits = !awaited.is_empty() || watches;
        let may_answer = node.control_plane.lease.holds();
        Round {
            quorum,
            commit,
            may_answer,
            question,
            about,
            asks_all,
            wants_leases,
            written,
            waits,
            awaited,
            reads,
            writes,
            writes_alone,
            is_late,
            one_hangs: asked.writes.stand_in(now_ms) || asked.questions.stand_in(now_ms),
            watches,
            late,
        }
    }

    /// Whether a replica is to be asked once more that was last asked to hold the log up to `asked`, and is `told` more by now.
    pub(crate) fn asks_again(&self, due: Due, asked: Lsn, told: Lsn) -> bool {
        let late = self.late.filter(|_| self.waits);
        let owed = due.owed.map(|owed| owed.min(told));
        late.into_iter().chain(owed).any(|needed| asked < needed && needed <= told)
    }

    /// Whether nobody waits until a replica is told more that has heard of these shards up to `told`.
    pub(crate) fn can_wait(&self, due: Due, hears: Shards, told: Lsn) -> bool {
        // Who writes as well has seen what is written here, and his records can't be merged before these.
        let has_all = || hears.iter().all(|shard| self.written.of(shard) <= told);
        self.quorum.gates()
            && (self.writes_alone || has_all())
            && !due.is_awaited
            && !self.quorum.is_asked_by(due.region, told)
    }

    /// Whether it does harm if some shards are copied slowly to a replica, which is told nothing else meanwhile: another one hangs, it is one of a
    /// quorum or the only other one, it waits for an answer, or too few have these.
    pub(crate) fn hurries(&self, region: RegionId, shards: Shards) -> bool {
        let replicas = self.reads.max(self.writes).max(2);
        self.one_hangs
            || self.quorum.is_needed(region, replicas, self.quorum.here())
            || self.quorum.owes_answer(region)
            || self.quorum.reachable(shards) < self.quorum.replicas()
    }

    /// What replies wait for of a replica.
    pub(crate) fn due(&self, region: RegionId) -> Due {
        let owed = self.quorum.owes(region, &self.written);
        let is_awaited = owed.is_some()
            || (self.waits && self.is_late)
            || self.quorum.is_needed(region, self.writes, self.awaited);
        Due { region, owed, is_awaited }
    }

    /// What a replica is told that has heard the log up to `told`, and was last told this.
    pub(crate) fn says(&self, due: Due, told: Lsn, before: Says) -> Says {
        let (region, waits) = (due.region, self.watches || due.is_awaited);
        let says = self.quorum.says(region, told, self.commit, waits);
        let is_asked = self.asks_all
            || self.quorum.shows(region, self.wants_leases)
            || self.quorum.is_needed(region, self.reads, self.about);
        let asks = if is_asked { self.question } else { before.asks };
        let (answers, leases) = match self.may_answer {
            true => (says.answers, says.leases),
            false => (before.answers, before.leases),
        };
        let wants_leases = if is_asked { self.wants_leases } else { before.wants_leases };
        let says = Says { asks, wants_leases, answers, leases, ..says };
        // That nothing is waited for any more is not worth a message.
        if (Says { waits: true, ..says }) == before { before } else { says }
    }
}
