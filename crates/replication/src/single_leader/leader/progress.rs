//! The leader's state for each follower.

use trefoil_clock::{Lsn, NodeId};

use super::absence::Presence;
use super::estimator::Estimator;
use super::flow::Flow;
use super::transfer::Transfer;
use crate::single_leader::LinkId;
use crate::single_leader::commit::Acked;

/// One follower's replication progress, link and snapshot state.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) node: NodeId,
    /// The client port that it reported.
    pub(super) client_port: u16,
    /// Its acknowledgements since its last Follow request. Zero before the first one.
    pub(super) acked: Acked,
    /// The last record that it is known to have, synced or not. Later records are retained for it.
    pub(super) holds: Lsn,
    /// It has connected to this leader. Until then, `holds` is only the start of the log.
    pub(super) has_connected: bool,
    pub(super) place: Place,
    /// The log no longer retains the records that it needs.
    pub(super) is_lost: bool,
    /// It is waiting for a snapshot, receiving one, or may reconnect to resume one.
    pub(super) wants_snapshot: bool,
    /// It needs a snapshot, or has not caught up since loading one. Its log is retained without a
    /// size limit.
    pub(super) is_seeding: bool,
    /// It has downloaded a whole snapshot and has not yet caught up from it.
    pub(super) has_whole_snapshot: bool,
    /// Consecutive snapshots that were outdated before it could use them.
    pub(super) snapshots_in_vain: u32,
    pub(super) flaps: Flaps,
    pub(super) presence: Presence,
    /// The id of the last heartbeat that it answered, or 0.
    pub(super) answered_beat: u64,
}

/// Whether a follower is connected.
#[derive(Debug)]
pub(super) enum Place {
    /// The follower has no link.
    Away {
        /// When it disconnected.
        since_ms: u64,
    },
    /// It has a link.
    Attached(Attached),
}

/// The state of a follower's link.
#[derive(Debug)]
pub(super) struct Attached {
    pub(super) link: LinkId,
    pub(super) up_at_ms: u64,
    /// When the last message arrived.
    pub(super) heard_at_ms: u64,
    /// The last commit position sent.
    pub(super) sent_commit: Lsn,
    /// The highest probe id to answer once the inherited log is committed.
    pub(super) probe: Option<u64>,
    pub(super) stage: Stage,
    pub(super) estimator: Box<Estimator>,
    /// The bytes that may be sent before the next [`super::Leader::allow`].
    pub(super) allowance: u64,
}

/// The protocol state of a link.
#[derive(Debug)]
pub(super) enum Stage {
    /// The follower has not asked to follow yet.
    Connecting,
    /// It is waiting for a snapshot to be taken.
    AwaitingSnapshot,
    /// It is receiving a snapshot.
    Transfer(Transfer),
    /// It is receiving the records that it lacked at the start of this catch-up round.
    CatchingUp {
        flow: Flow,
        /// The round ends at this record.
        target: Lsn,
        /// When the round began.
        since_ms: u64,
    },
    /// It receives records as they are written.
    Streaming { flow: Flow },
}

impl Stage {
    pub(super) fn flow(&self) -> Option<&Flow> {
        match self {
            Stage::CatchingUp { flow, .. } | Stage::Streaming { flow } => Some(flow),
            Stage::Connecting | Stage::AwaitingSnapshot | Stage::Transfer(_) => None,
        }
    }

    pub(super) fn flow_mut(&mut self) -> Option<&mut Flow> {
        match self {
            Stage::CatchingUp { flow, .. } | Stage::Streaming { flow } => Some(flow),
            Stage::Connecting | Stage::AwaitingSnapshot | Stage::Transfer(_) => None,
        }
    }
}

impl Progress {
    /// A detached node that is known to have all records up to `holds`.
    pub(super) fn away(node: NodeId, holds: Lsn, since_ms: u64) -> Progress {
        Progress {
            node,
            client_port: 0,
            acked: Acked::default(),
            holds,
            place: Place::Away { since_ms },
            has_connected: false,
            is_lost: false,
            wants_snapshot: false,
            is_seeding: false,
            has_whole_snapshot: false,
            snapshots_in_vain: 0,
            flaps: Flaps::default(),
            presence: Presence::since(since_ms),
            answered_beat: 0,
        }
    }

    pub(super) fn attached(&self) -> Option<&Attached> {
        match &self.place {
            Place::Attached(attached) => Some(attached),
            Place::Away { .. } => None,
        }
    }

    pub(super) fn attached_mut(&mut self) -> Option<&mut Attached> {
        match &mut self.place {
            Place::Attached(attached) => Some(attached),
            Place::Away { .. } => None,
        }
    }

    pub(super) fn flow(&self) -> Option<&Flow> {
        self.attached().and_then(|attached| attached.stage.flow())
    }

    /// Whether it is attached and has caught up.
    pub(super) fn is_in_sync(&self) -> bool {
        self.attached().is_some_and(|attached| matches!(attached.stage, Stage::Streaming { .. }))
    }

    /// Ends the follower's full sync, so that its snapshot and extra log are no longer retained.
    pub(super) fn end_seeding(&mut self) {
        self.wants_snapshot = false;
        self.is_seeding = false;
        self.has_whole_snapshot = false;
        self.snapshots_in_vain = 0;
    }

    pub(super) fn validate(&self) {
        let Acked { received, flushed, applied } = self.acked;
        assert!(flushed <= received && applied <= received, "nothing is acknowledged unreceived");
        assert!(
            self.is_seeding || !self.wants_snapshot,
            "a follower wants a snapshot but is not seeding"
        );
        if let Some(flow) = self.flow() {
            assert!(!self.wants_snapshot, "a streaming follower wants a snapshot");
            assert!(received <= flow.sent(), "nothing is acknowledged that was not sent");
            flow.validate();
        }
        if let Some(Attached { stage: Stage::Transfer(transfer), .. }) = self.attached() {
            transfer.validate();
        }
    }
}

/// Counts a node's short-lived links, to make it back off.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Flaps {
    in_a_row: u32,
    held_until_ms: u64,
}

/// The number of consecutive flaps at which the backoff starts.
const FLAPS_FREE: u32 = 3;

/// The initial backoff, which doubles with each further flap.
const FLAP_HOLD_MS: u64 = 100;

impl Flaps {
    /// Records that a link closed after `lived_ms`.
    pub(super) fn on_link_down(&mut self, now_ms: u64, lived_ms: u64, flap_ms: u64, max_ms: u64) {
        if lived_ms >= flap_ms {
            self.in_a_row = 0;
            return;
        }
        self.in_a_row += 1;
        if let Some(doublings) = self.in_a_row.checked_sub(FLAPS_FREE) {
            let hold_ms = FLAP_HOLD_MS << doublings.min(16);
            self.hold_until(now_ms + hold_ms.min(max_ms));
        }
    }

    /// Refuses the node's links until `at_ms`.
    pub(super) fn hold_until(&mut self, at_ms: u64) {
        self.held_until_ms = self.held_until_ms.max(at_ms);
    }

    pub(super) fn is_held(&self, now_ms: u64) -> bool {
        now_ms < self.held_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_node_waits_longer_each_time_up_to_a_limit() {
        let mut flaps = Flaps::default();
        for _ in 0..2 {
            flaps.on_link_down(1_000, 10, 1_000, 5_000);
            assert!(!flaps.is_held(1_000));
        }
        flaps.on_link_down(1_000, 10, 1_000, 5_000);
        assert!(flaps.is_held(1_099) && !flaps.is_held(1_100));
        for _ in 0..50 {
            flaps.on_link_down(1_000, 10, 1_000, 5_000);
        }
        assert!(flaps.is_held(5_999) && !flaps.is_held(6_000));
        flaps.on_link_down(7_000, 1_000, 1_000, 5_000);
        assert!(!flaps.is_held(7_000), "a link that lived long forgives");
    }
}
