//! Decides whether a follower may serve a read now.
//!
//! A session's clock is the last record that it wrote or read. The epoch table, never the LSN
//! alone, decides whether that record is part of the follower's history (safety rule 3).

mod history;
mod token;

pub use history::{History, Observed, Verdict, is_lost};
pub use token::{Token, TokenError};

use trefoil_clock::{EpochTable, Lsn, Position};

/// The read consistency level of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consistency {
    /// Whatever the follower has applied.
    Eventual,
    /// At least everything that the session has written or read.
    #[default]
    Session,
    /// Stale by at most this many milliseconds.
    Bounded(u64),
    /// The latest committed data.
    Linearizable,
}

/// The log position that a session has observed, which its reads must not fall behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionClock {
    /// The leader has not been probed since the connection opened or, for a linearizable read,
    /// since the read arrived.
    Unknown,
    /// The session has observed all records up to this one.
    At(Position),
}

/// The follower state that a read decision depends on.
#[derive(Clone, Copy, Debug)]
pub struct ReadView<'a> {
    /// The epoch table.
    pub epochs: &'a EpochTable,
    /// The last record visible to readers.
    pub applied: Lsn,
    /// Whether the follower may serve reads at all.
    pub ready: bool,
    /// Whether the leader can be probed.
    pub attached: bool,
    /// See [`crate::single_leader::Follower::fresh_at`].
    pub fresh_at: Option<u64>,
}

/// How a follower handles a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Serve it locally.
    Serve,
    /// Wait until more is applied, then decide again. Forward the read if that takes too long.
    Wait,
    /// Ask the leader for its commit position, then decide again.
    Probe,
    /// Forward it to the leader.
    Forward,
    /// Return an error: the session saw records that are not in this history.
    LostBranch,
}

/// How a record relates to a history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judgement {
    /// It is part of the history and applied.
    Shown,
    /// It may be part of the history, but is not applied yet.
    Ahead,
    /// The history has a different record at its LSN.
    Lost,
}

/// Decides how to handle one read.
#[must_use]
pub fn decide(
    consistency: Consistency,
    clock: SessionClock,
    view: &ReadView<'_>,
    now_ms: u64,
) -> Decision {
    if !view.ready {
        return Decision::Forward;
    }
    match consistency {
        Consistency::Eventual => Decision::Serve,
        Consistency::Session | Consistency::Linearizable => decide_session(clock, view),
        Consistency::Bounded(bound_ms) => decide_bounded(bound_ms, view, now_ms),
    }
}

fn decide_session(clock: SessionClock, view: &ReadView<'_>) -> Decision {
    match clock {
        SessionClock::Unknown if view.attached => Decision::Probe,
        SessionClock::Unknown => Decision::Forward,
        SessionClock::At(position) => match judge(position, view.epochs, view.applied) {
            Judgement::Shown => Decision::Serve,
            Judgement::Ahead => Decision::Wait,
            Judgement::Lost => Decision::LostBranch,
        },
    }
}

fn decide_bounded(bound_ms: u64, view: &ReadView<'_>, now_ms: u64) -> Decision {
    let fresh = view.fresh_at.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= bound_ms);
    match (fresh, view.attached) {
        (true, _) => Decision::Serve,
        (false, true) => Decision::Probe,
        (false, false) => Decision::Forward,
    }
}

/// Classifies `position` against a history that is applied up to `applied`.
#[must_use]
pub fn judge(position: Position, epochs: &EpochTable, applied: Lsn) -> Judgement {
    let here = epochs.position(position.lsn);
    let newest = epochs.last().map(|entry| entry.epoch).unwrap_or_default();
    if position.epoch > newest {
        // This node does not know the epoch yet.
        return Judgement::Ahead;
    }
    match (here == position, position.lsn <= applied) {
        (false, _) => Judgement::Lost,
        (true, true) => Judgement::Shown,
        (true, false) => Judgement::Ahead,
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, EpochEntry, NodeId};

    use super::*;

    /// Epoch 1 starts at record 1, and epoch 3 at record 10.
    fn table() -> EpochTable {
        let leader = NodeId(1);
        EpochTable::from_entries(vec![
            EpochEntry { epoch: Epoch(1), leader, first_lsn: Lsn(1) },
            EpochEntry { epoch: Epoch(3), leader, first_lsn: Lsn(10) },
        ])
        .expect("they ascend")
    }

    fn at(epoch: u64, lsn: u64) -> SessionClock {
        SessionClock::At(Position { epoch: Epoch(epoch), lsn: Lsn(lsn) })
    }

    fn decide_with(
        consistency: Consistency,
        clock: SessionClock,
        change: impl Fn(&mut ReadView<'_>),
    ) -> Decision {
        let epochs = table();
        let mut view = ReadView {
            epochs: &epochs,
            applied: Lsn(20),
            ready: true,
            attached: true,
            fresh_at: Some(900),
        };
        change(&mut view);
        decide(consistency, clock, &view, 1_000)
    }

    #[test]
    fn a_session_read_waits_for_the_sessions_position() {
        let decide = |clock| decide_with(Consistency::Session, clock, |_| {});
        assert_eq!(decide(at(3, 20)), Decision::Serve);
        assert_eq!(decide(at(1, 9)), Decision::Serve);
        assert_eq!(decide(at(3, 21)), Decision::Wait);
        assert_eq!(decide(SessionClock::At(Position::default())), Decision::Serve);
    }

    #[test]
    fn a_session_on_a_lost_branch_is_notified_of_the_loss() {
        let decide = |clock| decide_with(Consistency::Session, clock, |_| {});
        assert_eq!(decide(at(1, 12)), Decision::LostBranch, "epoch 1 ended at 9");
        assert_eq!(decide(at(2, 15)), Decision::LostBranch, "epoch 2 is not part of this");
        assert_eq!(decide(at(2, 99)), Decision::LostBranch, "nor will it be");
        assert_eq!(decide(at(4, 15)), Decision::Wait, "epoch 4 is news");
    }

    #[test]
    fn the_first_read_of_a_connection_asks_the_leader() {
        let unknown = SessionClock::Unknown;
        let decide =
            |change: fn(&mut ReadView<'_>)| decide_with(Consistency::Session, unknown, change);
        assert_eq!(decide(|_| {}), Decision::Probe);
        assert_eq!(decide(|view| view.attached = false), Decision::Forward);
    }

    #[test]
    fn a_bounded_read_is_served_while_the_newest_applied_probe_is_young_enough() {
        let decide = |bound, change: fn(&mut ReadView<'_>)| {
            decide_with(Consistency::Bounded(bound), SessionClock::Unknown, change)
        };
        assert_eq!(decide(100, |_| {}), Decision::Serve);
        assert_eq!(decide(99, |_| {}), Decision::Probe);
        assert_eq!(decide(99, |view| view.attached = false), Decision::Forward);
        assert_eq!(decide(100, |view| view.fresh_at = None), Decision::Probe);
    }

    #[test]
    fn linearizable_reads_go_to_the_leader_and_eventual_ones_stay() {
        let unknown = SessionClock::Unknown;
        assert_eq!(decide_with(Consistency::Linearizable, unknown, |_| {}), Decision::Probe);
        assert_eq!(decide_with(Consistency::Eventual, unknown, |_| {}), Decision::Serve);
    }

    #[test]
    fn a_follower_that_is_not_ready_forwards_every_read() {
        let unready = |view: &mut ReadView<'_>| view.ready = false;
        for consistency in [Consistency::Eventual, Consistency::Session, Consistency::Bounded(500)]
        {
            assert_eq!(decide_with(consistency, at(1, 1), unready), Decision::Forward);
        }
    }
}
