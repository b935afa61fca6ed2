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
        let acknowledged = match self {
            Probe::Asked(ticket) => progress.answer.of(ticket),
            Probe::Behind(acknowledged) => Some(acknowledged),
            Probe::None | Probe::Done => None,
        };
        match acknowledged {
            Some(lsn) if lsn <= progress.applied => Probe::Done,
            Some(lsn) => Probe::Behind(lsn),
            None => self,
        }
    }
}

/// What a follower had received and applied before a turn began. The users, slots, homes and
/// leader's clock that the turn uses are therefore at least as new.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ProbeProgress {
    pub(crate) answer: ProbeAnswer,
    pub(crate) applied: Lsn,
}
