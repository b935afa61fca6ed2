//! This node's own record and generation: publishing changes, rejoining after being declared dead,
//! and leaving.

use super::identity::{Generation, Identity};
use super::packet::Packet;
use super::record::{Metadata, NodeRecord, Presence, RecordTooBig};
use super::{Action, Event, Gossip, Message, Options, State};
use trefoil_clock::NodeId;

/// The shortest interval between two records of one node.
const PUBLISH_INTERVAL_MS: u64 = 200;

/// The shortest interval between two increases of the generation, so that two nodes with the same
/// id do not race.
const RENEWAL_INTERVAL_MS: u64 = 1_000;

/// The shortest interval between two reports of a node with the same id.
const REPORTS_INTERVAL_MS: u64 = 10_000;

/// The number of gossip rounds that announce a graceful leave.
const LEAVE_ROUNDS: usize = 3;

/// This node's record and its publishing schedule.
pub(super) struct LocalNode {
    /// The last published record.
    record: NodeRecord,
    /// The current metadata, which may not be published yet.
    draft: Metadata,
    published_at_ms: u64,
    publish_at_ms: Option<u64>,
    renewed_at_ms: Option<u64>,
    reported_at_ms: Option<u64>,
}

impl LocalNode {
    pub(super) fn new(record: NodeRecord, now_ms: u64) -> Result<LocalNode, RecordTooBig> {
        with_longest_numbers(&record, record.metadata.clone())?;
        let draft = record.metadata.clone();
        Ok(LocalNode {
            record,
            draft,
            published_at_ms: now_ms,
            publish_at_ms: None,
            renewed_at_ms: None,
            reported_at_ms: None,
        })
    }

    pub(super) fn id(&self) -> NodeId {
        self.record.identity.id
    }

    pub(super) fn record(&self) -> &NodeRecord {
        &self.record
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.publish_at_ms
    }
}

/// Encodes the record with the largest generation and counter, to check that it will always fit.
fn with_longest_numbers(record: &NodeRecord, metadata: Metadata) -> Result<Vec<u8>, RecordTooBig> {
    let identity = Identity { generation: Generation(u64::MAX), ..record.identity };
    NodeRecord { identity, counter: u64::MAX, presence: Presence::Leaving, metadata }.encode()
}

impl Gossip {
    /// Sets this node's metadata. Changes of LSNs and load are rate-limited, and all others are
    /// published within 200 ms.
    ///
    /// # Errors
    /// The record would be too large. The previous metadata stays in effect.
    pub fn set_own(
        &mut self,
        now_ms: u64,
        metadata: Metadata,
        out: &mut Vec<Action>,
    ) -> Result<(), RecordTooBig> {
        with_longest_numbers(&self.own.record, metadata.clone())?;
        if self.own.draft == metadata || self.has_left {
            return Ok(());
        }
        let gap_ms = match metadata.differs_in_numbers_only(&self.own.record.metadata) {
            true => Options::numbers_interval_ms(self.scale),
            false => PUBLISH_INTERVAL_MS,
        };
        self.own.draft = metadata;
        let due_ms = self.own.published_at_ms + gap_ms;
        self.own.publish_at_ms = Some(self.own.publish_at_ms.map_or(due_ms, |at| at.min(due_ms)));
        self.effects.now_ms = now_ms;
        self.publish_if_due(now_ms);
        self.settle(now_ms, out);
        Ok(())
    }

    pub(super) fn publish_if_due(&mut self, now_ms: u64) {
        if self.own.publish_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.publish(now_ms);
        }
    }

    /// Passes the next version of the record to foca for dissemination.
    pub(super) fn publish(&mut self, now_ms: u64) {
        self.own.record.metadata = self.own.draft.clone();
        self.own.record.counter += 1;
        self.own.published_at_ms = now_ms;
        self.own.publish_at_ms = None;
        let bytes =
            self.own.record.encode().expect("the size was checked with the largest numbers");
        self.foca.add_broadcast(&bytes).expect("a record is a valid broadcast");
    }

    /// Handles what a packet says about this node: that it is dead, or has another identity.
    /// Returns true if the packet must not reach foca.
    pub(super) fn on_updates_about_self(
        &mut self,
        now_ms: u64,
        packet: &Packet<'_>,
        out: &mut Vec<Action>,
    ) -> bool {
        let own = *self.foca.identity();
        let seen = packet.members().filter(|seen| seen.id == own.id).copied();
        if let Some(newest) = seen.max_by_key(|seen| seen.generation)
            && self.on_own_identity(now_ms, newest, out)
        {
            return true;
        }
        let is_declared_down = (packet.header.message == Message::TurnUndead
            && packet.header.dst == own)
            || packet.updates.iter().any(|it| *it.id() == own && it.state() == State::Down);
        packet.header.src.id == own.id || (is_declared_down && !self.may_renew(now_ms))
    }

    fn may_renew(&self, now_ms: u64) -> bool {
        self.own.renewed_at_ms.is_none_or(|at_ms| at_ms + RENEWAL_INTERVAL_MS <= now_ms)
    }

    /// Raises this node's generation above that of `seen`, which has the same node id, subject to
    /// the rate limit. Returns false if `seen` is the current identity or an older one.
    pub(super) fn on_own_identity(
        &mut self,
        now_ms: u64,
        seen: Identity,
        out: &mut Vec<Action>,
    ) -> bool {
        let own = *self.foca.identity();
        if seen == own || seen.generation < own.generation {
            return false;
        }
        let is_fresh =
            self.own.reported_at_ms.is_none_or(|at_ms| at_ms + REPORTS_INTERVAL_MS <= now_ms);
        if seen.address != own.address && is_fresh {
            self.own.reported_at_ms = Some(now_ms);
            out.push(Action::Event(Event::Impostor(seen)));
        }
        if !self.may_renew(now_ms) {
            return true;
        }
        if let Some(next) = own.after(seen.generation) {
            // This cannot fail: the new identity differs from the current one and encodes like it.
            let _ = self.foca.change_identity(next, &mut self.effects);
            self.effects.renewed = true;
        }
        true
    }

    /// Publishes the record under foca's new identity.
    pub(super) fn after_renewal(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        self.own.renewed_at_ms = Some(now_ms);
        self.own.record.identity = *self.foca.identity();
        self.own.record.counter = 0;
        self.counters.renewed += 1;
        let generation = self.own.record.identity.generation;
        out.push(Action::Renewed { generation });
        self.publish(now_ms);
        self.is_connected = false;
        self.seeking.soon(now_ms);
        // A new identity starts disconnected. An empty update makes foca reconsider its members.
        let _ = self.foca.apply_many(std::iter::empty(), false, &mut self.effects);
    }

    /// Announces a graceful leave to a few members, which spread it. The node then neither sends
    /// nor receives.
    pub fn leave(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.has_left {
            return;
        }
        self.effects.now_ms = now_ms;
        self.own.record.presence = Presence::Leaving;
        self.publish(now_ms);
        // These calls only encode and send.
        let _ = self.foca.leave_cluster(&mut self.effects);
        for _ in 1..LEAVE_ROUNDS {
            let _ = self.foca.gossip(&mut self.effects);
        }
        self.settle(now_ms, out);
        self.has_left = true;
    }
}
