//! What a worker of a follower knows of the node during a turn, so that each read need not ask.

use trefoil_clock::{EpochTable, Lsn, NodeId, Position};

use crate::replica::Replica;
use crate::replication::LinkState;

/// See the module. Of a node that leads it is not kept up to date.
#[derive(Default)]
pub struct FollowerView {
    /// Which state of [`crate::replication::Replication`] the rest is of.
    version: u64,
    pub epochs: EpochTable,
    /// Whom commands may be sent to. None: who leads is not known.
    pub leader: Option<NodeId>,
    /// Records come.
    pub is_linked: bool,
    /// The last record that the leader is known to have.
    pub leader_end: Lsn,
    /// What readers see.
    pub applied: Lsn,
    /// What is seen is known to be committed.
    pub is_ready: bool,
    /// When the newest probe was sent whose answer readers see, Unix milliseconds.
    pub fresh_at_ms: u64,
}

impl FollowerView {
    /// Brings it up to date, inside the exclusive gate: what is applied does not go back until the
    /// turn ends.
    pub fn refresh(&mut self, replica: &Replica) {
        let replication = &replica.replication;
        let version = replication.version();
        if version != self.version {
            self.version = version;
            self.epochs = replication.epochs();
            let link = replication.leader();
            self.leader = link.as_ref().and_then(|link| link.node);
            self.leader_end = link.as_ref().map_or(Lsn::ZERO, |link| link.end);
            self.is_linked = link.is_some_and(|link| link.state == LinkState::Streaming);
        }
        self.is_ready = replication.is_ready();
        self.fresh_at_ms = replication.fresh_at_ms();
        self.applied = replica.keyspace.sequencer().last_lsn();
    }

    /// Whether this history went another way before it came to a record. An epoch that is not known
    /// here yet may be one to come.
    pub fn has_lost(&self, seen: Position) -> bool {
        self.epochs.last().is_some_and(|last| seen.epoch <= last.epoch)
            && self.epochs.position(seen.lsn) != seen
    }
}
