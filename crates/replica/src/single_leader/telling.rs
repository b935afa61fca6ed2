//! Telling leaders of other regions what is written here: the log, from where they stand.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId, RegionId};
use trefoil_log::Disk;
use trefoil_replication::single_leader::{Acks, Leader, LinkId, RowState};
use trefoil_wire::peer::{Listen, Message, RefuseReason, Tell};

use super::throttle::Throttle;
use super::{Part, Peers};
use crate::regions::{Asked, Due, Ends, Needed, Round, Says, Speaker, pack};

/// Bytes that wait for a link, from which on nothing more is read for it.
const UNSENT_MAX: usize = 4 << 20;
/// Something is said this often, so that who listens notices when nobody speaks any more, milliseconds.
const SILENT_MS_MAX: u64 = 1_000;
/// What nobody waits for is told at most this often, milliseconds: a message costs as much as dozens of records in it.
const LINGER_MS: u64 = 5;

/// A leader without its lease for so long is listened to no more, milliseconds.
const LAPSED_MS_MAX: u64 = 1_000;

/// What is known of other regions that listen.
pub(super) struct Tellings<D: Disk> {
    links: BTreeMap<LinkId, Telling<D>>,
    /// When a sync is asked for next, if something waits for one.
    sync_at_ms: u64,
    /// Links that have greeted, and have not said what they want.
    pub(super) unannounced: BTreeMap<LinkId, NodeId>,
    asked: Asked,
}

impl<D: Disk> Default for Tellings<D> {
    fn default() -> Tellings<D> {
        let (links, unannounced, asked) = Default::default();
        Tellings { links, sync_at_ms: 0, unannounced, asked }
    }
}

struct Telling<D: Disk> {
    region: RegionId,
    speaker: Speaker<D>,
    spoke_ms: u64,
    /// Of all that it is told, and of shards that it takes over.
    pace: Throttle,
    copy_pace: Throttle,
    /// When the log was last read for it.
    read_ms: u64,
    /// There is more in the log, which can wait.
    lingers: bool,
    said: Says,
    /// Up to here it was last asked to hold the log.
    asked: Lsn,
}

impl<D: Disk> Telling<D> {
    fn new(region: RegionId, speaker: Speaker<D>, spoke_ms: u64) -> Telling<D> {
        let (pace, copy_pace, read_ms, lingers, said, asked) = Default::default();
        Telling { region, speaker, spoke_ms, pace, copy_pace, read_ms, lingers, said, asked }
    }

    /// Whether the log, which may be told up to here, is read on now.
    fn reads(&mut self, round: &Round<'_>, due: Due, up_to: Lsn, now_ms: u64) -> bool {
        let told = self.speaker.told();
        self.lingers = told < up_to
            && now_ms < self.lingers_until_ms()
            && self.speaker.is_up_to_date()
            && round.can_wait(due, self.speaker.shards(), told);
        let reads = !self.lingers && now_ms >= self.rests_until_ms();
        if reads && told < up_to {
            self.read_ms = now_ms;
        }
        reads
    }

    /// The same moment for all links, so that one turn serves them.
    fn lingers_until_ms(&self) -> u64 {
        (self.read_ms + 1).next_multiple_of(LINGER_MS)
    }

    fn rests_until_ms(&self) -> u64 {
        self.pace.next_ms().max(self.copy_pace.next_ms())
    }

    /// So many bytes were read for it. Who is told a copy hears nothing else from here until that is over: so it is slow only while nobody suffers.
    fn pace_copy(&mut self, round: &Round<'_>, bytes: usize, per_second: u64, now_ms: u64) {
        let is_slow =
            self.speaker.copies().is_some_and(|shards| !round.hurries(self.region, shards));
        self.copy_pace.on_told(bytes, if is_slow { per_second } else { 0 }, now_ms);
    }

    /// When there is more to be told.
    fn reads_at_ms(&self) -> Option<u64> {
        let lingers_ms = self.lingers.then(|| self.lingers_until_ms());
        let at_ms = self.speaker.has_more().then_some(0).or(lingers_ms)?;
        Some(at_ms.max(self.rests_until_ms()))
    }

    /// What is to be said now besides the effects that there are, and up to where they tell the log. None: nothing is new.
    fn says(
        &mut self,
        round: &Round<'_>,
        due: Due,
        has_effects: bool,
        now_ms: u64,
    ) -> Option<(Lsn, Says)> {
        let end = self.speaker.told();
        let said = round.says(due, end, self.said);
        let is_news = std::mem::replace(&mut self.said, said) != said;
        let is_silent = now_ms >= self.spoke_ms + SILENT_MS_MAX;
        if !(has_effects || is_news || is_silent || round.asks_again(due, self.asked, end)) {
            return None;
        }
        self.spoke_ms = now_ms;
        self.asked = if said.waits { end } else { self.asked };
        Some((end, said))
    }
}

impl<D: Disk> Peers<D> {
    /// Somebody has greeted this leader: a follower or, if there are any, another region, which its first message says.
    pub(super) fn on_visitor(&mut self, link: LinkId, peer: NodeId) {
        match self.replica.regions {
            Some(_) => drop(self.tellings.unannounced.insert(link, peer)),
            None => self.on_follower_link(link, peer),
        }
    }

    /// The leader of another region wants to hear what is written here.
    pub(super) fn on_listener(&mut self, link: LinkId, listen: &Listen<'_>) {
        self.tellings.unannounced.remove(&link);
        let Some(regions) = &self.replica.regions else {
            let text = "the peer is in single-leader mode: it was started without --regions";
            return self.refuse(link, RefuseReason::OtherCluster, text);
        };
        let names = regions.map().names();
        let is_other = regions.map().others().any(|region| region == listen.region);
        let copies = regions.map().copies().unwrap_or(0);
        if copies != usize::from(listen.copies) {
            let theirs = listen.copies;
            let text = format!(
                "n is {copies} on the sending node and {theirs} on the receiving node (0 means \
                 all); it must be the same everywhere"
            );
            return self.refuse(link, RefuseReason::OtherCluster, &text);
        }
        if !regions.map().agrees_with(listen.names) || !is_other {
            let theirs = String::from_utf8_lossy(listen.names);
            let text = format!(
                "the regions are {names} on the sending node and {theirs} on the receiving \
                 node; the lists must match except for new entries at the end, and the \
                 receiver must be a different region that has an address"
            );
            return self.refuse(link, RefuseReason::OtherCluster, &text);
        }
        match Speaker::new(&self.replica, self.disk.clone(), listen) {
            Ok(speaker) => {
                self.tellings.links.insert(link, Telling::new(listen.region, speaker, self.now_ms));
                regions.on_call(listen.region);
            }
            Err(trouble) => self.refuse(link, RefuseReason::OtherCluster, trouble),
        }
    }

    /// Who listens wants to compare what both hold.
    pub(super) fn on_compare(&mut self, link: LinkId, stripes: &[u8]) {
        if let Some(telling) = self.tellings.links.get_mut(&link) {
            telling.speaker.compare(stripes);
        }
    }

    /// Who listens hears others by themselves by now.
    pub(super) fn on_relay(&mut self, link: LinkId, regions: u64) {
        if let Some(telling) = self.tellings.links.get_mut(&link) {
            telling.speaker.relay(regions);
        }
    }

    /// Whether progress of the log matters to nobody but other regions, is waited for, and these have been told all but the latest.
    #[must_use]
    pub fn only_tells_news(&self) -> bool {
        let links = &self.tellings.links;
        self.change.is_none()
            && !self.is_handing_over()
            && self.replica.regions.as_ref().is_some_and(|regions| regions.quorum.is_awaited())
            && !links.is_empty()
            && self.outbound.values().all(|out| out.unsent().is_empty())
            && links.len() == self.inbound.len()
            && links.values().all(|telling| telling.speaker.is_up_to_date())
    }

    /// The part of a [step](Peers::step) that is needed then.
    pub fn tell_news(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.tell_progress();
        self.tell_regions();
        self.wake_waiting();
    }

    /// Tells all who listen what is new.
    pub(super) fn tell_regions(&mut self) {
        let Some(regions) =
            self.replica.regions.as_ref().filter(|_| !self.tellings.links.is_empty())
        else {
            return;
        };
        // Without its lease for long another node may lead, and is to be heard instead.
        let lapsed_ms = self.replica.control_plane.lease.expired_for_ms().unwrap_or(0);
        let leading = match &self.part {
            Part::Leading(leading) if lapsed_ms < LAPSED_MS_MAX => leading,
            _ => {
                let links = std::mem::take(&mut self.tellings.links);
                return links.into_keys().for_each(|link| self.turn_away(link));
            }
        };
        let Some(written) = self.replica.log.written_end() else { return };
        let fence = leading.core.fence();
        let commit = leading.core.commit();
        let up_to = may_tell(&leading.core, self.replica.log.appended());
        let kept = kept(&leading.core, self.now_ms).min(self.replica.log.durable());
        if regions.quorum.is_awaited() {
            self.replica.log.set_urgent(true);
        }
        let (bandwidth, copy_bandwidth) = self.bandwidths();
        let asked = (&mut self.tellings.asked, commit);
        let round = Round::begin(&self.replica, &regions.quorum, asked, self.now_ms);
        let (mut effects, mut packed, mut troubles) = (Vec::new(), Vec::new(), Vec::new());
        for (&link, telling) in &mut self.tellings.links {
            let Some(out) = self.outbound.get_mut(&link) else { continue };
            if out.unsent().len() >= UNSENT_MAX {
                telling.speaker.rest();
                telling.lingers = false;
                continue;
            }
            effects.clear();
            let ends = Ends { written: &written, up_to, kept };
            let due = round.due(telling.region);
            let reads = telling.reads(&round, due, up_to, self.now_ms);
            if reads && let Err(trouble) = telling.speaker.tell(&self.replica, ends, &mut effects) {
                troubles.push((link, trouble));
                continue;
            }
            telling.pace_copy(&round, effects.len(), copy_bandwidth, self.now_ms);
            let says = telling.says(&round, due, !effects.is_empty(), self.now_ms);
            let Some((end, said)) = says else { continue };
            telling.speaker.name(&mut effects);
            let ahead_ms = regions.their_ahead_ms(telling.region);
            let sent_ms = (self.options.wall_ms)();
            let tell = Tell { sent_ms, ahead_ms, end, bytes: &effects, ..said.tell() };
            // Whoever waits for others is near them, unless they take less than there is to be told.
            let tell = match regions.quorum.gates() && out.unsent().is_empty() {
                true => tell,
                false => pack(tell, &mut packed),
            };
            telling.pace.on_told(tell.bytes.len(), bandwidth, self.now_ms);
            out.put_large(&fence, &Message::Tell(tell));
        }
        self.sync_for_claims();
        for (link, trouble) in troubles {
            tracing::warn!("cannot replicate to a peer: {trouble}");
            self.refuse(link, RefuseReason::Busy, &trouble);
            self.tellings.links.remove(&link);
        }
    }

    /// Bytes per second that a region is told at most: in all, and of shards that it takes over, for which the log is kept meanwhile.
    fn bandwidths(&self) -> (u64, u64) {
        let settings = &self.replica.settings.replication;
        let of_copies =
            if self.retains_too_much() { 0 } else { settings.move_bandwidth.load(Relaxed) };
        (settings.region_bandwidth.load(Relaxed), of_copies)
    }

    fn retains_too_much(&self) -> bool {
        let log = self.log_state();
        let retained = log.end_bytes.saturating_sub(log.floor_bytes);
        retained > self.replica.settings.replication.max_retained_log.load(Relaxed)
    }

    /// With `fsync no` nobody else would ask for a sync that others are to hear of.
    fn sync_for_claims(&mut self) {
        let waits = self.tellings.links.values().any(|telling| telling.speaker.has_claims());
        if waits && self.now_ms >= self.tellings.sync_at_ms {
            self.tellings.sync_at_ms = self.now_ms + SILENT_MS_MAX;
            self.replica.log.want_sync();
        }
    }

    /// For REPLICATION LAG.
    pub(super) fn report_regions(&self) {
        let Some(regions) = &self.replica.regions else { return };
        let end = self.replica.log.appended();
        let untold = |telling: &Telling<D>| end.0.saturating_sub(telling.speaker.after().0);
        regions.set_untold(self.tellings.links.values().map(|it| (it.region, untold(it))));
    }

    pub(super) fn on_region_gone(&mut self, link: LinkId) {
        self.tellings.links.remove(&link);
        self.tellings.unannounced.remove(&link);
    }

    /// When there is more to be told.
    pub(super) fn tells_at_ms(&self) -> Option<u64> {
        let more = self.tellings.links.values().filter_map(Telling::reads_at_ms);
        let asked = self.tellings.asked.look_at_ms().filter(|_| !self.tellings.links.is_empty());
        more.chain(asked).min()
    }

    /// The record behind which the log is kept for other regions, but no more than for a follower that is away.
    pub(super) fn needed_by_regions(&self) -> Option<Lsn> {
        let regions = self.replica.regions.as_ref()?;
        let leads = matches!(self.part, Part::Leading(_));
        let needed = if leads { regions.needed() } else { Needed::default() };
        let needed = if self.retains_too_much() { needed.by_best } else { Some(needed.by_all) };
        let after_state =
            self.tellings.links.values().filter_map(|telling| telling.speaker.needed());
        after_state.chain(needed).min()
    }
}

/// The last record that others may be told of. What is lost here before it is on disk comes back from those who were told. Where members
/// have to hold it, another one may lead that never had it.
fn may_tell(core: &Leader, appended: Lsn) -> Lsn {
    if core.policy().acks == Acks::Async { appended } else { core.commit() }
}

/// The last record that no failover takes back: enough members have it, or, if nobody waits for them, all who may lead next.
fn kept(core: &Leader, now_ms: u64) -> Lsn {
    if core.policy().acks != Acks::Async {
        return core.safe();
    }
    let rows = core.rows(now_ms);
    let may_lead = rows.iter().filter(|row| row.member || row.state == RowState::Streaming);
    may_lead.map(|row| row.received).min().unwrap_or(Lsn(u64::MAX)).min(core.commit())
}
