//! A connection's wait for the leader's position, and for this follower to apply it.

use trefoil_clock::Lsn;
use trefoil_replica::single_leader::sessions::{ProbeAnswer, ProbeTicket, Probes};

/// The progress of that wait.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Probe {
    /// It has not begun.
    #[default]
    None,
    /// The leader has not answered yet.
    Asked(ProbeTicket),
    /// The leader's position, which this node has not applied yet. It is kept, because a follower
    /// under constant writes may never have applied the newest answer.
    Behind(Lsn),
    /// This node has applied the leader's position.
    Done,
}

impl Probe {
    /// Begins the wait, or continues it.
    pub(crate) fn advance(&mut self, probes: &Probes, progress: ProbeProgress) -> Probe {
        *self = match *self {
            Probe::None => Probe::Asked(probes.draw()),
            probe => probe.after(progress),
        };
        *self
    }

    pub(crate) fn after(self, progress: ProbeProgress) -> Probe {
        let awaited = match self {
            Probe::Asked(ticket) => progress.answer.of(ticket).map(|mark| mark.acknowledged),
            Probe::Behind(lsn) => Some(lsn),
            Probe::None | Probe::Done => None,
        };
        match awaited {
            Some(lsn) if lsn <= progress.applied => Probe::Done,
            Some(lsn) => Probe::Behind(lsn),
            None => self,
        }
    }
}

/// The wait of linearizable reads. They judge expiry by the leader's time at its answer, so they
/// need its whole log up to then: an uncommitted record may have renewed a key.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ReadIndex {
    pub(crate) probe: Probe,
    /// That time, in Unix milliseconds.
    pub(crate) clock_ms: u64,
}

impl ReadIndex {
    /// Begins the wait, or continues it.
    pub(crate) fn advance(&mut self, probes: &Probes, progress: ProbeProgress) -> Probe {
        if let Probe::Asked(ticket) = self.probe
            && let Some(mark) = progress.answer.of(ticket)
        {
            *self = ReadIndex { probe: Probe::Behind(mark.end), clock_ms: mark.clock_ms };
        }
        self.probe.advance(probes, progress)
    }
}

/// What a follower had received and applied before a turn began. The users, slots, homes and
/// leader's clock that the turn uses are therefore at least as new.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ProbeProgress {
    pub(crate) answer: ProbeAnswer,
    pub(crate) applied: Lsn,
}
