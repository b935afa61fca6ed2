//! Read-index probes: requests for the leader's position, shared by all waiting sessions.
//!
//! On a short link, one probe is in flight, and the reads that arrive meanwhile share the next.
//! On a long one that would add a round trip, so they get a probe at once.
//!
//! Invariant: a ticket is answered only by a probe sent after the ticket was issued.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use trefoil_clock::Lsn;

/// A link is short if its best round trip takes less than this.
const SHORT_LINK_MS: u64 = 2;
/// A probe that has been in flight for this long no longer delays the next.
const OVERDUE_MS: u64 = 100;

/// The probes in flight and the latest response.
#[derive(Default)]
pub struct Probes {
    /// The number of probes sent.
    sent: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    under_way: VecDeque<Sent>,
    answer: ProbeAnswer,
    /// The newest ticket that a reader waits for.
    wanted: u64,
    /// The shortest round trip on the current link.
    round_trip_ms: Option<u64>,
}

#[derive(Clone, Copy)]
struct Sent {
    /// Its id on the link.
    id: u64,
    number: u64,
    at_ms: u64,
}

impl State {
    fn lacks_probe(&self, ticket: u64) -> bool {
        ticket > self.under_way.back().map_or(self.answer.number, |probe| probe.number)
    }

    /// The probe whose answer the next one waits for.
    fn awaited(&self) -> Option<&Sent> {
        self.under_way.back().filter(|_| self.round_trip_ms.is_some_and(|ms| ms < SHORT_LINK_MS))
    }
}

/// The leader's state at a moment after a probe was sent.
#[derive(Clone, Copy, Default, Debug)]
pub struct LeaderMark {
    /// It had acknowledged no later record.
    pub acknowledged: Lsn,
    /// The end of its log.
    pub end: Lsn,
    /// Its time, in Unix milliseconds.
    pub clock_ms: u64,
}

/// The newest answer.
#[derive(Clone, Copy, Default, Debug)]
pub struct ProbeAnswer {
    number: u64,
    mark: LeaderMark,
    /// The shortest round trip to the leader, or 0 if none was measured.
    pub round_trip_ms: u64,
}

impl ProbeAnswer {
    /// The leader's state after the ticket was issued, if this answer covers it.
    #[must_use]
    pub fn of(self, ticket: ProbeTicket) -> Option<LeaderMark> {
        (self.number >= ticket.0).then_some(self.mark)
    }
}

/// A claim on the response to the next probe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ProbeTicket(u64);

/// The status of a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProbeState {
    /// A probe has to be sent.
    Wanted,
    /// A probe is in flight.
    UnderWay,
    /// The leader had acknowledged no record beyond this one.
    Answered(Lsn),
}

impl Probes {
    /// Returns a ticket for the next probe.
    #[must_use]
    pub fn draw(&self) -> ProbeTicket {
        ProbeTicket(self.sent.load(Ordering::SeqCst) + 1)
    }

    /// The status of a ticket.
    #[must_use]
    pub fn state(&self, ticket: ProbeTicket) -> ProbeState {
        let state = self.lock();
        match state.answer.of(ticket) {
            Some(mark) => ProbeState::Answered(mark.acknowledged),
            None if state.lacks_probe(ticket.0) => ProbeState::Wanted,
            None => ProbeState::UnderWay,
        }
    }

    /// The newest answer.
    #[must_use]
    pub fn answer(&self) -> ProbeAnswer {
        self.lock().answer
    }

    /// Asks for a probe that answers the ticket. Returns whether the peer thread must be woken.
    #[must_use]
    pub fn request(&self, ticket: ProbeTicket) -> bool {
        let mut state = self.lock();
        let is_new = ticket.0 > state.wanted;
        state.wanted = state.wanted.max(ticket.0);
        is_new && state.lacks_probe(ticket.0) && state.awaited().is_none()
    }

    /// Whether a probe has to be sent now.
    #[must_use]
    pub fn is_due(&self, now_ms: u64) -> bool {
        let state = self.lock();
        state.lacks_probe(state.wanted)
            && state.awaited().is_none_or(|probe| now_ms >= probe.at_ms + OVERDUE_MS)
    }

    /// Registers a probe that is about to be sent.
    pub fn on_sent(&self, id: u64, at_ms: u64) {
        let mut state = self.lock();
        let number = self.sent.fetch_add(1, Ordering::SeqCst) + 1;
        state.under_way.push_back(Sent { id, number, at_ms });
    }

    /// Records the answer to a probe, which also answers all earlier ones.
    pub fn on_answered(&self, id: u64, mark: LeaderMark, now_ms: u64) {
        let mut state = self.lock();
        if let Some(at) = state.under_way.iter().position(|probe| probe.id == id) {
            let Sent { number, at_ms, .. } = state.under_way[at];
            assert!(number > state.answer.number, "an older answer never replaces a newer one");
            state.under_way.drain(..=at);
            let took_ms = now_ms.saturating_sub(at_ms);
            let round_trip_ms = state.round_trip_ms.map_or(took_ms, |best| best.min(took_ms));
            state.round_trip_ms = Some(round_trip_ms);
            state.answer = ProbeAnswer { number, mark, round_trip_ms };
        }
    }

    /// Drops a probe that will not be answered because its link has closed.
    pub fn on_lost(&self, id: u64) {
        self.lock().under_way.retain(|probe| probe.id != id);
    }

    /// Forgets the former link's round trip, and its probes, whose ids may be used again.
    pub fn on_new_link(&self) {
        let mut state = self.lock();
        state.round_trip_ms = None;
        state.under_way.clear();
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(lsn: u64) -> LeaderMark {
        LeaderMark { acknowledged: Lsn(lsn), ..LeaderMark::default() }
    }

    #[test]
    fn a_probe_answers_only_reads_that_began_before_it_was_sent() {
        let probes = Probes::default();
        let early = probes.draw();
        assert_eq!(probes.state(early), ProbeState::Wanted);
        probes.on_sent(70, 0);
        let late = probes.draw();
        assert_eq!(probes.state(early), ProbeState::UnderWay);
        assert_eq!(probes.state(late), ProbeState::Wanted);
        probes.on_answered(70, mark(5), 0);
        assert_eq!(probes.state(early), ProbeState::Answered(Lsn(5)));
        assert_eq!(probes.state(late), ProbeState::Wanted);
        probes.on_sent(71, 0);
        probes.on_lost(71);
        assert_eq!(probes.state(late), ProbeState::Wanted);
        // Probe ids restart on a new link.
        probes.on_sent(1, 0);
        probes.on_answered(1, mark(9), 0);
        assert_eq!(probes.state(late), ProbeState::Answered(Lsn(9)));
        assert_eq!(probes.state(early), ProbeState::Answered(Lsn(9)));
        for (round_trip_ms, overlaps) in [(0, false), (50, true)] {
            probes.on_new_link();
            probes.on_sent(1, 0);
            probes.on_answered(1, mark(9), round_trip_ms);
            assert!(probes.request(probes.draw()) && probes.is_due(60));
            probes.on_sent(2, 60);
            assert!(!probes.is_due(60));
            assert_eq!([probes.request(probes.draw()), probes.is_due(61)], [overlaps; 2]);
            assert!(probes.is_due(60 + OVERDUE_MS));
        }
    }
}
