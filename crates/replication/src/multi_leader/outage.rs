//! Determines which writes the absent members cannot have, so that tombstones can go (ADR 89).
//!
//! A member gets a write only over a link, from the writer or from a member that relays it. Each
//! leader therefore notes the last timestamp that it may have sent to each peer. While it sends
//! nothing to one of them, it reports those timestamps to the others.
//!
//! Which peers count as absent decides only how much is purged. The result is safe for any choice,
//! because each peer that is not absent has to report, and its report covers all that are.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Epoch, Hlc, Origin, RegionId, SortedMap, SortedSet, VersionVector};
use trefoil_store::crdt::Absence;

use super::Members;

/// A peer is absent once it has been sent nothing for this long, which is two heartbeats.
const ABSENT_MS: u64 = 2_000;

/// One leader's statement of what it has sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SendReport {
    /// The time up to which it holds.
    pub at: Hlc,
    /// For each peer, as the origin of its epoch 0, the last timestamp that it may have been sent.
    pub sent: VersionVector,
}

/// One leader's knowledge, during one epoch, of what each member has been sent.
#[derive(Default)]
pub struct Outage {
    /// The start of the epoch. Earlier leaders may have sent anything before it.
    floor: Hlc,
    sent: SortedMap<RegionId, Hlc>,
    /// The peers that have been sent a message since `sent` was updated.
    served: SortedSet<RegionId>,
    reports: SortedMap<RegionId, SendReport>,
}

impl Outage {
    /// Begins an epoch. Here and below, `now` is at least the timestamp of every local record.
    #[must_use]
    pub fn new(now: Hlc) -> Outage {
        Outage { floor: now, ..Outage::default() }
    }

    /// A message for `peer` is complete, and has not left yet.
    pub fn on_send(&mut self, peer: RegionId) {
        self.served.insert(peer);
    }

    /// A peer's report arrived.
    pub fn on_report(&mut self, peer: RegionId, report: SendReport, now: Hlc) {
        // A peer whose clock is ahead must not vouch for the future.
        self.reports.insert(peer, SendReport { at: report.at.min(now), ..report });
    }

    /// The report to send, if a peer is absent.
    pub fn report(&mut self, members: &Members, now: Hlc) -> Option<SendReport> {
        let has_absent = !self.absent(members, now).is_empty();
        has_absent.then(|| {
            let mut sent = VersionVector::default();
            for peer in members.others() {
                let origin = Origin::of_region(peer, Epoch::default());
                sent.advance(Dot { stamp: self.sent_to(peer), origin });
            }
            SendReport { at: now, sent }
        })
    }

    /// The peers that this leader has stopped sending to.
    pub fn absent(&mut self, members: &Members, now: Hlc) -> Vec<RegionId> {
        for &peer in &std::mem::take(&mut self.served) {
            self.sent.insert(peer, self.sent_to(peer).max(now));
        }
        members
            .others()
            .filter(|it| self.sent_to(*it).millis() + ABSENT_MS < now.millis())
            .collect()
    }

    /// The peers that have lately reported an absent member.
    pub fn reporters(&self, now: Hlc) -> impl Iterator<Item = RegionId> {
        let is_recent = move |it: &SendReport| it.at.millis() + ABSENT_MS >= now.millis();
        self.reports.iter().filter(move |(_, report)| is_recent(report)).map(|(peer, _)| *peer)
    }

    /// What the peers that [`Outage::absent`] has just returned cannot have, if there are any.
    /// `clock` is the local version vector.
    #[must_use]
    pub fn absence(
        &self,
        members: &Members,
        absent: &[RegionId],
        clock: &VersionVector,
        now: Hlc,
    ) -> Option<Absence> {
        let sent = absent.iter().map(|peer| self.sent_to(*peer)).max()?;
        // An absent member has its own writes, which may still arrive over a link that works.
        let written = clock.ends().filter(|end| absent.contains(&end.origin.region()));
        let (mut since, mut until) = (written.map(|end| end.stamp).fold(sent, Hlc::max), now);
        let is_present = |id: RegionId| !members.is_gone(id) && !absent.contains(&id);
        for peer in members.others().filter(|it| is_present(*it)) {
            match self.reports.get(&peer) {
                _ if is_planted(Defect::RelayedWritesIgnored) => {}
                None => until = Hlc(0),
                Some(SendReport { at, sent }) => {
                    let relayed = sent.ends().filter(|end| !is_present(end.origin.region()));
                    since = relayed.map(|end| end.stamp).fold(since, Hlc::max);
                    until = until.min(*at);
                }
            }
        }
        Some(Absence { since, until })
    }

    fn sent_to(&self, peer: RegionId) -> Hlc {
        self.sent.get(&peer).copied().unwrap_or(self.floor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRESENT: RegionId = RegionId(1);
    const ABSENT: RegionId = RegionId(2);

    fn second(number: u64) -> Hlc {
        Hlc::from_millis(number * 1_000)
    }

    /// Member `own` of three, at second 20. It last sent to member 2 at second `cut`.
    fn leader(own: u32, cut: u64) -> (Outage, Members) {
        let (mut outage, members) = (Outage::new(second(1)), Members::new(RegionId(own), 3, 0));
        outage.on_send(ABSENT);
        outage.absent(&members, second(cut));
        outage.on_send(RegionId(1 - own));
        (outage, members)
    }

    fn absence(report: Option<SendReport>, clock: &VersionVector) -> Absence {
        let (mut outage, members) = leader(0, 5);
        report.into_iter().for_each(|report| outage.on_report(PRESENT, report, second(20)));
        let absent = outage.absent(&members, second(20));
        assert_eq!(absent, [ABSENT]);
        outage.absence(&members, &absent, clock, second(20)).expect("a member is absent")
    }

    fn report(cut: u64, at: u64) -> Option<SendReport> {
        let (mut outage, members) = leader(1, cut);
        outage.report(&members, second(at))
    }

    #[test]
    fn an_absence_begins_with_the_last_write_that_anyone_sent_or_received() {
        let mut clock = VersionVector::default();
        let between = |since, until| Absence { since: second(since), until: second(until) };
        assert_eq!(absence(report(3, 19), &clock), between(5, 19));
        assert_eq!(absence(report(9, 19), &clock), between(9, 19), "a relay");
        assert_eq!(absence(report(3, 99), &clock), between(5, 20), "a fast clock");
        clock.advance(Dot { stamp: second(12), origin: Origin::of_region(ABSENT, Epoch(3)) });
        assert_eq!(absence(report(3, 19), &clock), between(12, 19), "a link in one direction");
    }

    #[test]
    fn nothing_is_known_while_a_peer_reaches_the_absent_member() {
        assert_eq!(report(18, 19), None);
        assert_eq!(absence(None, &VersionVector::default()).until, Hlc(0));
    }

    #[test]
    fn a_new_leader_vouches_only_for_its_own_epoch() {
        let (mut outage, members) = (Outage::new(second(7)), Members::new(RegionId(0), 2, 0));
        let absent = outage.absent(&members, second(20));
        let absence = outage.absence(&members, &absent, &VersionVector::default(), second(20));
        assert_eq!(absence, Some(Absence { since: second(7), until: second(20) }));
    }
}
