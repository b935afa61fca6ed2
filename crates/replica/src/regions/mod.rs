//! Other regions that write the same keyspace. Each region is a cluster of its own; its leader hears from the leaders of the
//! others what was written there, merges it, and logs it for his followers.
//!
//! Whoever leads another region tells his log from where the listener stands ([`Teller`]). One thread of the shell for each
//! region that is heard brings what comes ([`Regions::hear`]); they take turns, since records are merged by one at a time.
//!
//! Invariants: a record is merged only after those that its writer had seen; what is said of what a region holds comes
//! behind all that it had written by then, and is said only of what no crash takes back.

mod calls;
mod clocks;
mod hearing;
mod homes;
mod lua;
mod merging;
mod moves;
mod packed;
mod pressure;
mod questions;
mod quorum;
mod round;
mod spares;
mod speaker;
mod staleness;
mod state;
mod strays;
mod stretch;
mod teller;
mod verify;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use trefoil_clock::{Epoch, Lsn, Origin, Position, RegionId, ShardId, Shards};
use trefoil_commands::{Flags, Spec};
use trefoil_config::event_classes;
use trefoil_store::crdt::{Conflict, RegionProgress, ShardOwnership};
use trefoil_store::record::{DecodeError, Run};
use trefoil_wire::peer::{Listen, Tell};

use crate::notify;
use crate::outbox::Kind;
use crate::replica::Replica;
use crate::sync::lock;
use calls::Calls;
use clocks::Clocks;
use hearing::Lacks;
pub use hearing::{Heard, Hearing, Wanted};
pub use homes::Home;
use homes::Homes;
pub use homes::Nobody;
pub use lua::handlers;
pub use lua::{check as check_handler, handler_failures};
use trefoil_config::region_map::RegionMap;

use merging::{Counts, Merging, is_held_up};
pub(crate) use packed::pack;
pub use packed::unpack;
pub use pressure::Metadata;
use pressure::Pressure;
pub use quorum::{Lack, Need, Quorum, Says};
use quorum::{Now, Told};
pub(crate) use round::{Asked, Due, Round};
use spares::Spares;
pub use speaker::{Ends, Speaker};
use stretch::Stretch;
pub use teller::Teller;
pub use verify::Verified;
use verify::Verify;

/// The channel that tells of values that gave way to others.
const CONFLICTS_CHANNEL: &[u8] = b"__trefoil__:conflicts";

/// Who can't be heard for so long is heard by way of others, milliseconds.
const SILENT_AFTER_MS: u64 = 2_000;
/// The same where commands wait for others, who may have seen what it wrote last.
const MISSED_AFTER_MS: u64 = 100;

/// What another region has had for so long, and is not here, does not come by itself, milliseconds.
const STUCK_AFTER_MS: u64 = 2_000;

/// See the module.
pub struct Regions {
    map: RegionMap,
    merging: Mutex<Merging>,
    /// By region; that of the own one is not used.
    links: Mutex<Vec<Link>>,
    homes: Homes,
    calls: Calls,
    needed: Mutex<Needed>,
    /// As it was at the end of the last message: the log is written up to there.
    stretch: Mutex<Stretch>,
    clocks: Mutex<Clocks>,
    verify: Mutex<Option<Verify>>,
    /// How many of them hold and tell what.
    pub quorum: Quorum,
    pub pressure: Pressure,
    /// This node's clock is wrong: nothing is written.
    is_fenced: AtomicBool,
    /// One bit for each region that refuses to replicate to this one because it has lost data.
    rejected_by: AtomicU64,
}

/// From which record on the log is needed to go on telling other regions.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Needed {
    /// The log behind this record is enough for all of them.
    pub(crate) by_all: Lsn,
    /// For at least one. None: nothing is known of any.
    pub(crate) by_best: Option<Lsn>,
}

/// How it stands with a region that is heard.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Link {
    /// Its leader tells what is written there.
    pub is_up: bool,
    /// Why not.
    pub trouble: Option<String>,
    /// Since when not, Unix milliseconds; 0: it was not tried yet.
    pub down_since_ms: u64,
    /// When the last record was made that came from there, Unix milliseconds; 0: none has come.
    pub last_ms: u64,
    /// Records that came.
    pub records: u64,
    /// So many times all that there was came instead of records.
    pub states: u64,
    /// Records of the own log that it is still to be told of. None: it does not listen.
    pub untold: Option<u64>,
}

/// Records of a shard that are kept for others.
pub struct Hint {
    pub shard: ShardId,
    /// The regions that are to have it.
    pub homes: Vec<RegionId>,
    pub records: u64,
    pub bytes: u64,
}

impl Regions {
    /// Of a node whose other threads have these counters.
    #[must_use]
    pub(crate) fn new(map: RegionMap, tally: usize, seat: usize) -> Regions {
        let links = map.all().map(|_| Link::default()).collect();
        let merging = Mutex::new(Merging::new(tally, seat));
        let (needed, stretch, clocks, verify, is_fenced, homes, calls) = Default::default();
        let (links, quorum) = (Mutex::new(links), Quorum::new(&map));
        Regions {
            merging,
            links,
            homes,
            calls,
            needed,
            stretch,
            clocks,
            verify,
            quorum,
            pressure: Pressure::default(),
            is_fenced,
            rejected_by: AtomicU64::new(0),
            map,
        }
    }

    /// What clients read and write here.
    #[must_use]
    pub fn shards(&self) -> Shards {
        match self.map.copies() {
            None => Shards::ALL,
            Some(_) => self.quorum.here().with(Shards::COMMON),
        }
    }

    /// What is kept here for regions that are away.
    pub fn hints(&self, node: &Replica) -> Vec<Hint> {
        let keeps = node.keyspace.holdings().unwrap_or_default().keeps;
        let merging = self.merging();
        let hint = |shard| {
            let (records, bytes) = merging.kept(shard);
            Hint { shard, homes: self.map.homes_of(shard).collect(), records, bytes }
        };
        keeps.iter().map(hint).collect()
    }

    /// How many shards are on their way here, and what is waited for.
    #[must_use]
    pub fn taking(&self) -> Option<(usize, &'static str)> {
        self.merging().moves.taking()
    }

    /// Whether a part of all that a region has is here, and the rest is yet to come.
    #[must_use]
    pub fn hears_state(&self, region: RegionId) -> bool {
        self.merging().moves.hears_state(region)
    }

    /// Another region's leader wants to hear what is written here.
    fn on_listens(&self, listen: &Listen<'_>) {
        let is_same = self.map.gives_up_the_same(listen.names);
        self.merging().moves.on_listens(listen.region, listen.origin, is_same);
        self.quorum.on_listens(listen.region, self.map.names().as_bytes() == listen.names);
    }

    /// A region has begun to listen here, so it can be dialled.
    pub(crate) fn on_call(&self, region: RegionId) {
        self.calls.on_call(region);
    }

    /// Waits until a region is to be dialled again: so long, or until it listens here itself.
    pub fn wait_for_call(&self, region: RegionId, at_most: Duration) {
        self.calls.wait(region, at_most);
    }

    /// Which regions there are.
    #[must_use]
    pub fn map(&self) -> &RegionMap {
        &self.map
    }

    fn merging(&self) -> MutexGuard<'_, Merging> {
        lock(&self.merging)
    }

    pub(crate) fn needed(&self) -> Needed {
        *lock(&self.needed)
    }

    /// How it stands with a region.
    #[must_use]
    pub fn link(&self, region: RegionId) -> Link {
        let links = lock(&self.links);
        links[region.0 as usize].clone()
    }

    /// A link came up, or went down for a reason.
    pub fn set_link(&self, region: RegionId, trouble: Option<String>, wall_ms: u64) {
        match trouble.as_deref() {
            Some(speaker::LOST_DATA) => _ = self.rejected_by.fetch_or(1 << region.0, Relaxed),
            Some(_) => {}
            None => _ = self.rejected_by.fetch_and(!(1 << region.0), Relaxed),
        }
        let mut links = lock(&self.links);
        let link = &mut links[region.0 as usize];
        if trouble.is_some() && (link.is_up || link.down_since_ms == 0) {
            link.down_since_ms = wall_ms;
        }
        (link.is_up, link.trouble) = (trouble.is_none(), trouble);
        self.quorum.set_heard(region, link.is_up);
    }

    /// A message came from a region; nothing of it was taken in yet.
    pub fn on_message(&self, node: &Replica, region: RegionId, tell: &Tell<'_>, wall_ms: u64) {
        let mut clocks = lock(&self.clocks);
        clocks.on_message(region, (tell.sent_ms, wall_ms), tell.ahead_ms);
        self.fence(&clocks);
        drop(clocks);
        self.quorum.gate(node.settings.replication.write_quorum.load(Relaxed));
        let end = match self.quorum.gates() {
            true => node.acknowledged(),
            // Replies leave before the log has what they tell.
            false => node.keyspace.sequencer().last_lsn(),
        };
        let last = || node.keyspace.sequencer().last_lsn();
        let steady_ms = node.control_plane.lease.now_ms();
        let now = Now { epoch: node.replication.epoch(), end, last: &last, steady_ms };
        let said = self.quorum.on_message(region, tell, &now);
        if said.releases {
            node.host.wake_waiting();
        }
        if said.asks {
            node.host.wake_peers();
        }
    }

    /// All of a message was taken in that was sent in this epoch of its region.
    pub fn on_told(&self, node: &Replica, hearing: &Hearing, epoch: Epoch, tell: &Tell<'_>) {
        if tell.waits || tell.answers > 0 {
            let clock = hearing.clock.clone().unwrap_or_default();
            // Where nobody waits for it, nobody has to hear that it is held.
            let lsn = if tell.waits { tell.end } else { Lsn::ZERO };
            let (answers, leases) = (tell.answers, Shards::of_bits(tell.leases));
            let told = Told { at: Position { epoch, lsn }, clock, answers, leases };
            self.quorum.on_told(hearing.region, told);
        }
        if !self.quorum.has_told() {
            return;
        }
        let clock = node.keyspace.clock();
        // Behind the clock: who is merging what it covers holds this lock until the log has that.
        let merged = self.merging().last;
        let news = self.quorum.look(&clock, merged, node.control_plane.lease.now_ms());
        if news.answered {
            node.replication.note_change();
            if node.replication.is_change_expected() {
                node.host.wake_waiting();
            }
        }
        let tells = news.merged && merged <= node.acknowledged();
        if tells || (news.answered && self.quorum.has_question()) {
            // Nothing else makes anybody say so.
            node.host.wake_peers();
        }
    }

    fn fence(&self, clocks: &Clocks) {
        let is_fenced = clocks.is_fenced(self.map.others().count() + 1);
        if self.is_fenced.swap(is_fenced, Relaxed) != is_fenced {
            if is_fenced {
                tracing::error!("this node's clock is ahead of most peers: writes are refused");
            } else {
                tracing::info!(
                    "this node's clock agrees with its peers again: writes are accepted"
                );
            }
        }
    }

    /// By how much a region's clock is ahead of this node's: see [`Tell::ahead_ms`].
    pub(crate) fn their_ahead_ms(&self, region: RegionId) -> i64 {
        lock(&self.clocks).to_tell(region)
    }

    /// By how much this node's clock is ahead of a region's, at least, milliseconds.
    #[must_use]
    pub fn ahead_ms(&self, region: RegionId) -> Option<i64> {
        lock(&self.clocks).ahead_ms(region)
    }

    /// So much of the own log has still to be told to regions that listen.
    pub(crate) fn set_untold(&self, untold: impl Iterator<Item = (RegionId, u64)>) {
        let mut links = lock(&self.links);
        links.iter_mut().for_each(|link| link.untold = None);
        untold.for_each(|(region, records)| links[region.0 as usize].untold = Some(records));
    }

    /// Whether a region was not heard for a while.
    fn is_away(&self, region: RegionId, wall_ms: u64) -> bool {
        let patience_ms = if self.quorum.gates() { MISSED_AFTER_MS } else { SILENT_AFTER_MS };
        let link = self.link(region);
        let is_late = link.down_since_ms > 0 && wall_ms > link.down_since_ms + patience_ms;
        !link.is_up && is_late
    }

    /// Whether a region has had something for long that does not come here: then it is to tell that itself. Not while it tells all that
    /// there is, which would have to begin anew. To be asked some times a second.
    pub fn is_stuck(&self, node: &Replica, hearing: &mut Hearing, wall_ms: u64) -> bool {
        if self.hears_state(hearing.region) {
            return false;
        }
        let both = node.keyspace.holdings().map(|holdings| {
            holdings.serves.among(self.quorum.serves(hearing.region)).with(Shards::COMMON)
        });
        let shards = hearing.shards.among(both.unwrap_or(Shards::ALL));
        let Some(theirs) = hearing.clock.as_ref().map(|clock| clock.within(shards)) else {
            return false;
        };
        let held = node.keyspace.clock_within(shards);
        // As long as anything of the same writer comes it may be on its way.
        let is_same = |it: &Lacks| {
            let stands_still = held.end(it.record.origin) == it.held;
            stands_still && theirs.covers(it.record) && !held.covers(it.record)
        };
        hearing.lacks = hearing.lacks.filter(is_same).or_else(|| {
            let record = theirs.ends().find(|end| !held.covers(*end))?;
            Some(Lacks { record, held: held.end(record.origin), since_ms: wall_ms })
        });
        hearing.lacks.is_some_and(|it| wall_ms > it.since_ms + STUCK_AFTER_MS)
    }

    /// What to ask of a region's leader. Of the own region what a crash may have taken; of regions that can't be heard, or copy shards here, all
    /// that he has.
    #[must_use]
    pub fn wanted(&self, node: &Replica, from: RegionId, wall_ms: u64) -> Option<Wanted> {
        let standing = node.keyspace.standing()?;
        let is_silent =
            |region: &RegionId| self.map.is_gone(*region) || self.is_away(*region, wall_ms);
        // What he has lost himself, and heard of again, is not in his own records.
        let always = [self.map.own(), from];
        let ((shards, takes), departures, donor) = match self.map.copies() {
            None => ((Shards::ALL, Shards::NONE), 0, None),
            Some(_) => {
                let moves = &self.merging().moves;
                (moves.wanted(from, standing.holdings), moves.departures(), moves.donor())
            }
        };
        let wanted = self.map.all().filter(is_silent).chain(always).chain(donor);
        let relays = wanted.fold(0, |relays, region| relays | 1 << region.0);
        let serves = shards.without(takes).without(standing.holdings.keeps);
        Some(Wanted { origin: standing.origin, relays, shards, serves, takes, departures })
    }

    /// Whether the other regions have found that this one lost data, so that its writes would never
    /// replicate. With `n`, a rejection can be temporary while shards move, and quorums guard writes.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.rejected_by.load(Relaxed) != 0 && self.map.copies().is_none()
    }

    /// Whether this region is new and waits for the data of the others.
    #[must_use]
    pub fn is_joining(&self, node: &Replica) -> bool {
        let joins = &node.settings.replication.region_joins;
        // Where data is divided its clients are sent to others until it has something.
        if !joins.load(Relaxed) || self.map.copies().is_some() {
            return false;
        }
        let clock = node.keyspace.clock();
        let waits = clock.ends().all(|end| end.origin.region() == self.map.own());
        joins.store(waits, Relaxed);
        waits
    }

    /// The newest epoch in which anybody is known to have led this region. Its data may come from another one, whose epochs say
    /// nothing of that.
    pub(crate) fn newest_epoch(&self, node: &Replica) -> Epoch {
        let clock = node.keyspace.clock();
        let own = clock.ends().filter(|end| end.origin.region() == self.map.own());
        own.map(|end| end.origin.epoch()).max().unwrap_or_default()
    }

    /// This node leads its region from now on. Called while no command runs, before the first one of this reign.
    pub fn begin_reign(&self, node: &Replica, wall_ms: u64) {
        let mut merging = self.merging();
        let Some(standing) = node.keyspace.standing() else { return };
        self.quorum.begin_reign(wall_ms);
        let known = standing.clock.ends().map(|end| end.origin.region());
        self.quorum.begin(&known.filter(|region| *region != self.map.own()).collect());
        let origin = Origin::of_region(self.map.own(), node.replication.epoch());
        *lock(&self.needed) = Needed::default();
        *lock(&self.stretch) = Stretch::default();
        // What was on its way here begins anew.
        let holdings = ShardOwnership { takes: Shards::NONE, ..standing.holdings };
        let standing = match self.map.copies() {
            None => RegionProgress { origin, ..standing },
            Some(_) => RegionProgress { origin, ..standing.with_holdings(holdings) },
        };
        merging.begin_reign(node, standing, &self.map, wall_ms);
        publish(node, &mut merging);
        node.log.pass_on();
        self.quorum.set_here(merging.serves(node));
    }

    /// Merges what came over a link, as much as may be merged now; `told` begins behind it then. Its records are only
    /// [put](crate::wal::LogQueue::put) into the log's queue.
    ///
    /// # Errors
    /// It makes no sense: the link is to be dropped.
    pub fn hear(
        &self,
        node: &Replica,
        hearing: &mut Hearing,
        told: &mut &[u8],
        wall_ms: u64,
    ) -> Result<Heard, DecodeError> {
        let mut merging = self.merging();
        if merging.is_reserved(Some(hearing.region)) {
            return Ok(Heard::NotYet);
        }
        merging.pass.begin(&node.exclusive);
        let conflicts = node.keyspace.conflicts().map_or(0, |conflicts| conflicts.total());
        let heard = merging.take(node, hearing, told, wall_ms);
        publish(node, &mut merging);
        node.wake(merging.pass.end(&node.exclusive));
        let counts = merging.take_counts();
        if counts.records > 0 && told.is_empty() {
            lock(&self.stretch).clone_from(&merging.stretch);
        }
        let digests = merging.take_digests();
        if std::mem::take(&mut merging.has_lies) {
            // Before others can learn that this is known here: one may have told it of another.
            for (region, holdings, shows) in merging.moves.lies(&self.map) {
                self.quorum.on_lies(region, holdings, shows);
            }
        }
        if merging.moves.of(hearing.region).is_some() {
            self.quorum.on_begins(hearing.region, hearing.shards);
        }
        let conflicts = self.conflicts_since(node, conflicts);
        drop(merging);
        if let Some(verify) = &mut *lock(&self.verify) {
            verify.on_told(hearing.region, digests);
        }
        for message in conflicts.iter().rev() {
            node.tell(Kind::Plain, CONFLICTS_CHANNEL, message);
        }
        if counts != Counts::default() {
            let mut links = lock(&self.links);
            let link = &mut links[hearing.region.0 as usize];
            link.records += counts.records;
            link.states += counts.states;
            link.last_ms = link.last_ms.max(counts.last_ms);
            drop(links);
            // Sessions from there may wait for it.
            node.replication.note_change();
            if node.replication.is_change_expected() {
                node.host.wake_waiting();
            }
        }
        heard
    }

    /// What subscribers are told of values that gave way to others since there were so many, the newest first.
    fn conflicts_since(&self, node: &Replica, before: u64) -> Vec<Vec<u8>> {
        let Some(conflicts) = node.keyspace.conflicts() else { return Vec::new() };
        let new = conflicts.total().saturating_sub(before) as usize;
        let message = |conflict: &Conflict| {
            let Conflict { table, key, name, kept, lost } = conflict;
            let [kept, lost] = [kept, lost].map(|write| self.map.name(write.dot.origin.region()));
            let head = format!("kept={kept} lost={lost} db={} ", node.keyspace.db_of(*table));
            [head.as_bytes(), b"field=", name, b" key=", key].concat()
        };
        conflicts.newest().take(new).map(message).collect()
    }

    /// Says how this region stands if that has changed, and forgets what may be forgotten. To be called some times a second.
    pub fn tick(&self, node: &Replica, wall_ms: u64) {
        if self.quorum.end_promises(node.control_plane.lease.now_ms()) {
            node.host.wake_waiting();
        }
        self.relieve_pressure(node, wall_ms);
        let mut merging = self.merging();
        let is_due = merging.is_due(wall_ms);
        if !(is_due || merging.strays.is_due(wall_ms)) || merging.is_reserved(Some(self.map.own()))
        {
            return;
        }
        merging.pass.begin(&node.exclusive);
        let may_write = merging.pass.is_inside() && !is_held_up(node, wall_ms);
        if may_write && node.replication.is_leading() && !node.log.is_behind() {
            let Merging { strays, writer, .. } = &mut *merging;
            strays.clear(&node.keyspace, writer, wall_ms);
            if is_due {
                merging.stand_anew(node, wall_ms);
                merging.give_up(node, &self.map, wall_ms);
                merging.arrange(node, self, wall_ms);
                *lock(&self.needed) = merging.needed(&node.keyspace);
                self.note_lagging(node, &merging.horizon, wall_ms);
            }
            publish(node, &mut merging);
            node.log.pass_on();
        }
        node.wake(merging.pass.end(&node.exclusive));
        drop(merging);
        // The log has its records by now, and nobody waits for this.
        node.keyspace.forget_settled();
    }

    /// Runs something beside commands, while nobody is alone with the data. None: somebody is.
    fn inside<T>(&self, node: &Replica, run: impl FnOnce() -> T) -> Option<T> {
        let mut merging = self.merging();
        if merging.is_reserved(None) {
            return None;
        }
        merging.pass.begin(&node.exclusive);
        let done = merging.pass.is_inside().then(run);
        node.wake(merging.pass.end(&node.exclusive));
        done
    }

    /// Compares what this region and others hold, from now on. What came of it, once that is known; then the next one begins
    /// anew.
    pub fn verify(&self, node: &Replica, wall_ms: u64) -> Option<Vec<(RegionId, Verified)>> {
        let mut verify = lock(&self.verify);
        verify.take_if(|verify| verify.is_forgotten(wall_ms));
        let running = verify.get_or_insert_with(|| {
            let here = self.quorum.here();
            let shared = |region| (region, self.quorum.serves(region).among(here));
            Verify::new(node, self.map.others().map(shared))
        });
        let ended = running.end(|region| self.link(region).is_up);
        verify.take_if(|_| ended.is_some());
        ended
    }

    /// Goes on with a comparison, if there is one. What a region is to be asked for.
    ///
    /// # Errors
    /// What it has told makes no sense.
    pub fn compare(
        &self,
        node: &Replica,
        region: RegionId,
        wall_ms: u64,
    ) -> Result<Option<Vec<u8>>, DecodeError> {
        let mut verify = lock(&self.verify);
        let Some(verify) = &mut *verify else { return Ok(None) };
        self.inside(node, || verify.look(node, region)).transpose()?;
        if verify.ends(|region| self.link(region).is_up, wall_ms) {
            node.replication.note_change();
            node.host.wake_waiting();
        }
        Ok(verify.question(region))
    }

    /// A region is not heard any more: nothing is waited for on its behalf.
    pub fn leave(&self, node: &Replica, region: RegionId) {
        let mut clocks = lock(&self.clocks);
        clocks.forget(region);
        self.fence(&clocks);
        drop(clocks);
        self.quorum.leave(region);
        lock(&self.verify).iter_mut().for_each(|verify| verify.leave(region));
        let mut merging = self.merging();
        merging.moves.on_tells(region, Shards::NONE);
        merging.moves.on_end(region);
        let wake = merging.abandon(node, region);
        drop(merging);
        node.wake(wake);
    }
}

/// Puts what was merged into the log's queue, tells who listens to changes, and hands what it brought to a worker who serves those that
/// wait for it.
fn publish(node: &Replica, merging: &mut Merging) {
    if !merging.writer.log.is_empty() {
        let classes = node.settings.notify.load(Relaxed);
        let told = match event_classes::is_on(classes) {
            true => notify::of_others(classes, &merging.writer.log, &node.keyspace),
            false => Vec::new(),
        };
        let batch = merging.writer.log.take(std::mem::take(&mut merging.spare));
        merging.last = batch.runs.last().map_or(merging.last, Run::last_lsn);
        merging.spare = node.log.put(batch);
        for (channel, payload) in &told {
            node.tell(Kind::Plain, channel, payload);
        }
    }
    if !merging.writer.arrivals.is_empty() {
        node.host.on_arrivals(std::mem::take(&mut merging.writer.arrivals));
    }
}

/// Why a command can't run where several regions write.
pub fn refusal(node: &Replica, regions: &Regions, spec: &Spec) -> Option<&'static str> {
    const JOINS: &str =
        "LOADING this new region or replica is waiting for its initial sync; see REPLICATION LAG";
    const CLOCK: &str = "MISCONF this node's clock is ahead of most of its peers, so writes are refused until \
         it is corrected; REPLICATION LAG shows the offset";
    const LOST: &str = "MISCONF this node has lost data, so its writes cannot replicate; restore its \
         disk, or add it again under a new name";
    const SWAP: &str = "ERR databases cannot be swapped in multi-leader or leaderless mode";
    match spec.name {
        _ if spec.flags.has_any(Flags::WRITE | Flags::READONLY | Flags::CATALOG)
            && regions.is_joining(node) =>
        {
            Some(JOINS)
        }
        "swapdb" => Some(SWAP),
        _ if spec.flags.has_any(Flags::WRITE | Flags::CATALOG) && regions.has_lost_data() => {
            Some(LOST)
        }
        _ if spec.flags.has_any(Flags::WRITE | Flags::CATALOG)
            && regions.is_fenced.load(Relaxed) =>
        {
            Some(CLOCK)
        }
        _ => None,
    }
}
