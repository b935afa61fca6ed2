//! Requests from commands to compare or resync followers, and their results. The peer thread
//! serves them (`peers::driver::comparison`).

use std::sync::Mutex;

use trefoil_clock::NodeId;
use trefoil_store::sample::{CATALOG_PART, PARTS};
use trefoil_store::slot::SLOTS;

use crate::sync::lock;

/// The result of one pass for one follower.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Compared {
    /// The number of parts that were compared.
    pub parts: u16,
    /// The number of stripes that equal the leader's.
    pub same_stripes: u16,
    /// The first part that differs.
    pub differs: Option<u16>,
    /// A hash of the differences from the leader. Followers with the same data have the same one.
    pub variant: u64,
    /// Why a part was not compared.
    pub obstacle: Option<Obstacle>,
}

impl Compared {
    /// Whether all data was compared.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.parts == PARTS
    }
}

/// Why a follower was not compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// The follower does not receive records.
    Offline,
    /// It did not reply in time.
    Silent,
    /// It or the leader could not hash a part.
    Busy,
}

impl Obstacle {
    /// The explanation for operators.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Obstacle::Offline => "it was disconnected or in a full sync",
            Obstacle::Silent => "it did not reply, or could not apply the leader's records",
            Obstacle::Busy => "the data was being loaded or flushed, or stayed locked",
        }
    }
}

/// Names a part of the keyspace for operators.
#[must_use]
pub fn describe_part(part: u16) -> String {
    let slots = SLOTS / CATALOG_PART;
    match part {
        CATALOG_PART => "the catalog".into(),
        _ => format!("slots {}-{}", part * slots, (part + 1) * slots - 1),
    }
}

/// The state of a requested pass.
#[derive(Clone, Default, Debug)]
pub enum PassResult {
    /// It has not ended yet.
    #[default]
    Pending,
    /// This node is not the leader any more.
    NotLeader,
    /// The result for each follower.
    Ended(Vec<(NodeId, Compared)>),
}

#[derive(Default)]
struct State {
    requested: u64,
    answered: u64,
    result: PassResult,
    resync_from: Option<NodeId>,
}

/// The state that commands share with the peer thread.
#[derive(Default)]
pub struct FollowerComparison(Mutex<State>);

impl FollowerComparison {
    /// Asks for a whole pass now, and returns the number of the request.
    pub fn request(&self) -> u64 {
        let mut state = lock(&self.0);
        state.requested += 1;
        state.requested
    }

    /// The result of a pass that started after this request.
    pub fn result(&self, request: u64) -> PassResult {
        let state = lock(&self.0);
        if state.answered < request { PassResult::Pending } else { state.result.clone() }
    }

    /// Asks this follower to replace its data by a full sync, provided that `leader` still leads.
    pub fn request_resync(&self, leader: NodeId) {
        lock(&self.0).resync_from.get_or_insert(leader);
    }

    /// The leader in a request for a full sync that has not ended yet.
    pub fn resync_from(&self) -> Option<NodeId> {
        lock(&self.0).resync_from
    }

    pub(crate) fn end_resync(&self) {
        lock(&self.0).resync_from = None;
    }

    pub(crate) fn requested(&self) -> u64 {
        lock(&self.0).requested
    }

    pub(crate) fn answer(&self, request: u64, result: PassResult) {
        let mut state = lock(&self.0);
        if request > state.answered {
            (state.answered, state.result) = (request, result);
        }
    }
}
