//! Read-index probes: requests for the leader's position, shared by all waiting sessions.
//!
//! Invariant: a ticket is answered only by a probe sent after the ticket was issued.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use trefoil_clock::Lsn;

/// The probes in flight and the latest response.
#[derive(Default)]
pub struct Probes {
    /// The number of probes sent.
    sent: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Probes in flight, as (id on the link, sequence number).
    under_way: VecDeque<(u64, u64)>,
    /// The sequence number of the newest answered probe, and its answer.
    answered: (u64, Lsn),
}

/// A claim on the response to the next probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
        debug_assert!(
            state.under_way.iter().is_sorted_by_key(|probe| probe.1),
            "probes in flight are in the order in which they were sent"
        );
        match (state.answered, state.under_way.back()) {
            ((number, acknowledged), _) if number >= ticket.0 => ProbeState::Answered(acknowledged),
            (_, Some(&(_, number))) if number >= ticket.0 => ProbeState::UnderWay,
            _ => ProbeState::Wanted,
        }
    }

    /// Registers a probe that is about to be sent.
    pub fn on_sent(&self, id: u64) {
        let mut state = self.lock();
        let number = self.sent.fetch_add(1, Ordering::SeqCst) + 1;
        state.under_way.push_back((id, number));
    }

    /// Records the answer to a probe, which also answers all earlier ones.
    pub fn on_answered(&self, id: u64, acknowledged: Lsn) {
        let mut state = self.lock();
        if let Some(at) = state.under_way.iter().position(|probe| probe.0 == id) {
            let (_, number) = state.under_way[at];
            assert!(number > state.answered.0, "an older answer never replaces a newer one");
            state.under_way.drain(..=at);
            state.answered = (number, acknowledged);
        }
    }

    /// Drops a probe that will not be answered because its link has closed.
    pub fn on_lost(&self, id: u64) {
        self.lock().under_way.retain(|probe| probe.0 != id);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_answers_only_reads_that_began_before_it_was_sent() {
        let probes = Probes::default();
        let early = probes.draw();
        assert_eq!(probes.state(early), ProbeState::Wanted);
        probes.on_sent(70);
        let late = probes.draw();
        assert_eq!(probes.state(early), ProbeState::UnderWay);
        assert_eq!(probes.state(late), ProbeState::Wanted);
        probes.on_answered(70, Lsn(5));
        assert_eq!(probes.state(early), ProbeState::Answered(Lsn(5)));
        assert_eq!(probes.state(late), ProbeState::Wanted);
        probes.on_sent(71);
        probes.on_lost(71);
        assert_eq!(probes.state(late), ProbeState::Wanted);
        // Probe ids restart on a new link.
        probes.on_sent(1);
        probes.on_answered(1, Lsn(9));
        assert_eq!(probes.state(late), ProbeState::Answered(Lsn(9)));
        assert_eq!(probes.state(early), ProbeState::Answered(Lsn(9)));
    }
}
