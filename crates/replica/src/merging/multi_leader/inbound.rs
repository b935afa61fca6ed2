//! One subscription to a peer's log, from its `Subscribe` message until the connection closes.
//!
//! Messages are merged in order, and nothing more is read while one waits for its dependencies. If
//! they do not arrive, the stream ends and the next subscription is escalated: first the sender
//! relays all members' records, and then it transfers its state.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Epoch, FeatureLevel, Identity, RegionId, VersionVector};
use trefoil_replication::multi_leader::{CausalDelivery, Escalation, LinkError, Subscription};
use trefoil_store::crdt::clock_to_bytes;
use trefoil_wire::peer::{Credentials, Fence, Message, Peer, RecordBatch, Subscribe, encode};

use super::comparison::{Comparer, Inspection};
use super::merge::Delivery;
use crate::merging::state::Merging;
use crate::peers::compression::decompress;
use crate::peers::link::{Disconnect, IdleTimer, Link, Now};
use crate::replica::Replica;
use crate::storage::data_dir::SHARD;

/// The interval of periodic work on a busy link, and on an idle one.
pub(super) const TICK_US: u64 = 10_000;
const IDLE_TICK_US: u64 = 50_000;
/// The same while the node is at rest; see [`Merging::tick`].
const REST_TICK_US: u64 = 200_000;
/// How long a record may wait for its dependencies before the subscription is escalated.
const STALL_TIMEOUT_US: u64 = 2_000_000;
/// How long an escalated subscription lasts.
const RELAY_ALL_FOR_US: u64 = 30_000_000;
/// A link that delivers no heartbeat for this long counts as down, although it stays open.
const SILENT_US: u64 = 5_000_000;
/// It is closed after this long if a later leader of its region has subscribed here.
const SUPERSEDED_US: u64 = 1_200_000;
/// A blocked link retries this often, and whenever another link has merged records.
const RETRY_AFTER_US: u64 = 1_000;
/// An idle sender has one heartbeat a second, so a shorter `repl-timeout` would close sound links.
const TIMEOUT_SECONDS_MIN: u64 = 2;

/// The time of an idle driver's next periodic work. It is the same for all, which thus share one
/// wake-up.
pub(super) fn next_tick_us(now: Now, is_at_rest: bool) -> u64 {
    (now.uptime_us + 1).next_multiple_of(if is_at_rest { REST_TICK_US } else { IDLE_TICK_US })
}

/// What a receiver needs from its process.
pub trait ReceiverHost {
    /// Random bytes for a handshake.
    fn nonce(&mut self) -> [u8; 32];
    /// The credentials for the connection that has just been dialed.
    fn credentials(&mut self) -> Credentials {
        Credentials::None
    }
}

/// The reason why a connection is closed.
pub(super) enum End {
    /// This node needs another subscription.
    Resubscribe,
    Failed(LinkError),
}

impl From<LinkError> for End {
    fn from(error: LinkError) -> End {
        End::Failed(error)
    }
}

/// The part of a receiver that outlasts its connections.
pub(super) struct Receiving<H> {
    pub(super) replica: Arc<Replica>,
    pub(super) peer: RegionId,
    pub(super) host: H,
    pub(super) link: Link,
    /// Whether the latest log line about this link said that it is up.
    pub(super) has_logged_up: bool,
    escalation: Escalation,
    /// Whether the sender answered the latest subscription with a rejection for lost data.
    was_rejected: bool,
}

/// A subscribed connection.
pub(super) struct InboundStream {
    delivery: CausalDelivery,
    /// The subscription as the sender knows it, unless it is escalated.
    subscription: Subscription,
    /// This node's version vector in the subscription.
    clock: VersionVector,
    /// The [`member_counts`] at the time of the subscription.
    members: (usize, usize),
    sender_level: FeatureLevel,
    /// The epoch in its last message.
    sender_epoch: Option<Epoch>,
    pending: Option<Pending>,
    comparer: Comparer,
    idle: IdleTimer,
    opened_us: u64,
    ticked_us: u64,
    /// When it last did the part of the periodic work that a waiting message allows.
    ticked_blocked_us: u64,
}

/// A message that is not fully merged.
struct Pending {
    epoch: Epoch,
    header: RecordBatch<'static>,
    records: Vec<u8>,
    /// The length of the merged part of `records`.
    merged: usize,
    /// The last time at which it made progress, or was not waiting for dependencies.
    moved_us: u64,
}

impl<H: ReceiverHost> Receiving<H> {
    pub(super) fn new(replica: Arc<Replica>, peer: RegionId, host: H) -> Receiving<H> {
        assert_ne!(peer, replica.merging.map().own(), "a node does not receive its own log");
        let (link, escalation) = (Link::default(), Escalation::default());
        Receiving {
            replica,
            peer,
            host,
            link,
            has_logged_up: false,
            escalation,
            was_rejected: false,
        }
    }

    pub(super) fn merging(&self) -> &Merging {
        &self.replica.merging
    }

    pub(super) fn disconnect(&mut self, now: Now) {
        self.link.close();
        self.merging().on_disconnect(&self.replica, self.peer);
        self.merging().tick(&self.replica, now.wall_ms);
    }

    fn tick(&mut self, now: Now) -> bool {
        self.merging().tick(&self.replica, now.wall_ms)
    }

    /// The subscription needed now; `None` unless this node leads its region.
    fn needed_subscription(&self, now: Now) -> Option<Subscription> {
        let subscription = self.merging().subscription(&self.replica, self.peer, now.wall_ms)?;
        self.replica.replication.is_leading().then_some(subscription)
    }

    fn on_stall(&mut self) -> End {
        self.escalation.on_stall();
        LinkError::Stalled.into()
    }

    fn send(&mut self, message: &Message<'_>) {
        let Identity { node, cluster } = self.replica.replication.identity();
        let epoch = self.replica.replication.epoch();
        let fence = Fence { cluster, shard: SHARD, epoch, sender: node };
        encode(&fence, message, &mut self.link.output);
    }
}

impl InboundStream {
    /// Queues the subscription for a sender that has completed the handshake.
    pub(super) fn open<H: ReceiverHost>(
        rx: &mut Receiving<H>,
        sender: &Peer,
        now: Now,
    ) -> Result<InboundStream, LinkError> {
        let (replica, merging) = (&*rx.replica, rx.merging());
        let members = member_counts(merging);
        let subscription = rx.needed_subscription(now).ok_or(LinkError::NotLeader)?;
        let wants_state = rx.escalation.wants_state() || merging.is_joining(replica);
        let (names, clock) = (merging.map().names(), replica.keyspace.clock());
        let listen = Subscribe {
            region: merging.map().own(),
            origin: subscription.origin,
            relays: if rx.escalation.relays_all() { u64::MAX } else { subscription.relays },
            shards: subscription.shards.bits(),
            serves: subscription.serves.bits(),
            acquiring: subscription.takes.bits(),
            copies: merging.map().copies().unwrap_or(0) as u8,
            wants_state,
            names: names.as_bytes(),
            clock: &clock_to_bytes(&clock),
        };
        rx.send(&Message::Subscribe(listen));
        if wants_state {
            rx.escalation = Escalation::default();
        }
        Ok(InboundStream {
            delivery: CausalDelivery::new(rx.peer, subscription),
            subscription,
            clock,
            members,
            sender_level: FeatureLevel(sender.versions.min),
            sender_epoch: None,
            pending: None,
            comparer: Comparer::new(rx.peer),
            idle: IdleTimer::default(),
            opened_us: now.uptime_us,
            ticked_us: now.uptime_us,
            ticked_blocked_us: 0,
        })
    }

    /// Merges one slice of records, or else does any periodic work. Returns the next deadline.
    pub(super) fn step<H: ReceiverHost>(
        &mut self,
        rx: &mut Receiving<H>,
        now: Now,
    ) -> Result<u64, End> {
        if let Some(pending) = self.pending.take() {
            return self.resume(rx, pending, now);
        }
        match rx.link.input.next_message().map_err(transport)? {
            Some((fence, Message::RecordBatch(message))) => {
                self.sender_epoch = Some(fence.epoch);
                rx.was_rejected = false;
                let header = RecordBatch { bytes: &[], ..message };
                let records = self.on_message(&rx.replica, &message, now)?;
                if is_planted(Defect::AckBeforeMerge) {
                    rx.replica.merging.on_delivered(
                        &rx.replica,
                        &self.delivery,
                        fence.epoch,
                        &header,
                    );
                }
                let mut rest = &records[..];
                let outcome = self.merge(&rx.replica, &mut rest, now)?;
                if outcome == Delivery::All {
                    self.on_merged(rx, fence.epoch, &header, now);
                    return Ok(now.uptime_us);
                }
                let (epoch, merged) = (fence.epoch, records.len() - rest.len());
                let (records, moved_us) = (records.into_owned(), now.uptime_us);
                self.on_slice(
                    rx,
                    Pending { epoch, header, records, merged, moved_us },
                    outcome,
                    now,
                )
            }
            Some((_, Message::Refuse(refuse))) => {
                let error = LinkError::Refused(refuse.text.into());
                Err(self.on_refusal(rx, error))
            }
            Some((_, Message::Inspect { payload })) => {
                self.comparer.on_answer(payload);
                self.compare(rx, now);
                Ok(now.uptime_us)
            }
            Some(_) => Err(LinkError::UnexpectedMessage.into()),
            None => {
                check_open(&rx.link)?;
                let mut is_at_rest = false;
                if self.ticked_us + TICK_US <= now.uptime_us {
                    self.ticked_us = now.uptime_us;
                    is_at_rest = rx.tick(now);
                    self.on_tick(rx, now)?;
                }
                rx.link.is_starved = true;
                Ok(self.compare(rx, now).min(next_tick_us(now, is_at_rest)))
            }
        }
    }

    /// An acknowledgement on another link can overtake the subscription, whose version vector then
    /// looks like a loss. So a first rejection of an outdated one is checked with a current one.
    fn on_refusal<H: ReceiverHost>(&self, rx: &mut Receiving<H>, error: LinkError) -> End {
        let was_rejected = std::mem::replace(&mut rx.was_rejected, error.reports_lost_data());
        if rx.was_rejected && !was_rejected && !self.clock.includes(&rx.replica.keyspace.clock()) {
            return End::Resubscribe;
        }
        error.into()
    }

    /// Advances the comparison, and returns its next deadline.
    fn compare<H: ReceiverHost>(&mut self, rx: &mut Receiving<H>, now: Now) -> u64 {
        if let Some(query) = self.comparer.step(&rx.replica, rx.merging(), now.uptime_us / 1_000) {
            rx.send(&Message::Inspect { payload: &query });
        }
        if self.comparer.lift_limits(rx.merging()) {
            rx.send(&Message::Inspect { payload: Inspection::LIFT_LIMIT });
        }
        let deadline_us = self.comparer.deadline_ms().map_or(u64::MAX, |at_ms| at_ms * 1_000);
        deadline_us.max(now.uptime_us)
    }

    /// Notes a message's arrival, and returns its records.
    fn on_message<'m>(
        &self,
        replica: &Replica,
        message: &RecordBatch<'m>,
        now: Now,
    ) -> Result<Cow<'m, [u8]>, LinkError> {
        // The level that the sender requires is stored before any of its records.
        let level = self.sender_level.max(FeatureLevel(message.level.into()));
        if level > FeatureLevel::CURRENT {
            return Err(LinkError::UnexpectedMessage);
        }
        if level > replica.feature_level.required() {
            // A sender that took its cluster for a new one must not cut off the older members.
            if let Some(member) = replica.feature_level.blocker(level) {
                return Err(transport(format_args!(
                    "the sender needs feature level {level}, but {member}. Upgrade or start that node"
                )));
            }
            replica.require_feature_level(level).map_err(transport)?;
        }
        let (merging, peer) = (&replica.merging, self.delivery.peer);
        merging.on_message(replica, peer, message, now.wall_ms);
        let records = decompress(message).ok_or(LinkError::Corrupt)?;
        if !merging.link(peer).is_up {
            merging.set_link(peer, None, now.wall_ms);
        }
        Ok(records)
    }

    /// Merges a slice of `records`, and advances past it.
    fn merge(
        &mut self,
        replica: &Replica,
        records: &mut &[u8],
        now: Now,
    ) -> Result<Delivery, LinkError> {
        Ok(replica.merging.deliver(replica, &mut self.delivery, records, now.wall_ms)?)
    }

    fn resume<H: ReceiverHost>(
        &mut self,
        rx: &mut Receiving<H>,
        mut pending: Pending,
        now: Now,
    ) -> Result<u64, End> {
        let mut rest = &pending.records[pending.merged..];
        let outcome = self.merge(&rx.replica, &mut rest, now)?;
        let merged = pending.records.len() - rest.len();
        if merged > pending.merged || outcome == Delivery::Paused {
            pending.moved_us = now.uptime_us;
        }
        self.on_slice(rx, Pending { merged, ..pending }, outcome, now)
    }

    /// Decides how a message continues after a slice, and returns the next deadline.
    fn on_slice<H: ReceiverHost>(
        &mut self,
        rx: &mut Receiving<H>,
        pending: Pending,
        outcome: Delivery,
        now: Now,
    ) -> Result<u64, End> {
        let delay_us = match outcome {
            Delivery::All => {
                self.on_merged(rx, pending.epoch, &pending.header, now);
                return Ok(now.uptime_us);
            }
            Delivery::More => 0,
            Delivery::NeedsState => {
                let peer = rx.merging().map().name(rx.peer);
                tracing::info!(
                    "requesting the state of \"{peer}\" to merge conflicting string edits"
                );
                rx.escalation.on_missing_state();
                return Err(End::Resubscribe);
            }
            Delivery::Lost => return Err(LinkError::SenderLostData.into()),
            Delivery::NotLeading => return Err(LinkError::Deposed.into()),
            Delivery::Blocked if now.uptime_us > pending.moved_us + STALL_TIMEOUT_US => {
                return Err(rx.on_stall());
            }
            Delivery::Blocked | Delivery::Paused => {
                if self.ticked_blocked_us + TICK_US <= now.uptime_us {
                    self.ticked_blocked_us = now.uptime_us;
                    rx.tick(now);
                    if outcome == Delivery::Blocked {
                        self.narrowed(rx, now)?;
                    }
                }
                RETRY_AFTER_US
            }
        };
        self.pending = Some(pending);
        Ok(now.uptime_us + delay_us)
    }

    /// Acknowledges a message whose records are all merged. `epoch` is the sender's.
    fn on_merged<H: ReceiverHost>(
        &self,
        rx: &mut Receiving<H>,
        epoch: Epoch,
        header: &RecordBatch<'_>,
        now: Now,
    ) {
        let (replica, merging) = (&*rx.replica, &rx.replica.merging);
        if !std::mem::replace(&mut rx.has_logged_up, true) {
            tracing::info!("replication link to \"{}\" is up", merging.map().name(rx.peer));
        }
        merging.on_delivered(replica, &self.delivery, epoch, header);
        merging.tick_homes(replica, now.wall_ms);
        if merging.quorum_core().primaries.is_electing() {
            rx.tick(now);
        }
    }

    fn on_tick<H: ReceiverHost>(&mut self, rx: &mut Receiving<H>, now: Now) -> Result<(), End> {
        if cfg!(debug_assertions) {
            self.delivery.validate();
        }
        self.comparer.on_tick(&rx.replica, rx.merging(), now.uptime_us / 1_000);
        if let Some(request) = rx.merging().request_keys(&rx.replica, &self.delivery) {
            rx.send(&Message::WantKeys { payload: &request });
        }
        if rx.escalation.relays_all()
            && now.uptime_us > self.opened_us + RELAY_ALL_FOR_US
            && !rx.merging().is_transferring(rx.peer)
        {
            rx.escalation = Escalation::default();
            return Err(End::Resubscribe);
        }
        if rx.merging().is_stalled(&rx.replica, &mut self.delivery, now.wall_ms) {
            return Err(rx.on_stall());
        }
        let subscription = self.narrowed(rx, now)?;
        // Stop the relaying for members that are reachable again.
        if subscription != self.subscription && !rx.escalation.relays_all() {
            rx.send(&Message::Relay { regions: subscription.relays });
            self.subscription = subscription;
        }
        let timeout_seconds = rx.replica.settings.replication.repl_timeout_seconds.load(Relaxed);
        let timeout_us = timeout_seconds.max(TIMEOUT_SECONDS_MIN).saturating_mul(1_000_000);
        let idle_us = self.idle.idle_us(rx.link.receives, now.uptime_us);
        if idle_us > SUPERSEDED_US && self.is_superseded(rx.merging()) {
            return Err(LinkError::Timeout.into());
        }
        if idle_us > timeout_us {
            rx.merging().on_timeout(rx.peer);
            return Err(LinkError::Timeout.into());
        }
        if idle_us > SILENT_US && rx.merging().link(rx.peer).is_up {
            rx.merging().set_link(rx.peer, Some(LinkError::Timeout), now.wall_ms);
        }
        Ok(())
    }

    fn is_superseded(&self, merging: &Merging) -> bool {
        let subscriber =
            merging.merge_locks.beside_lanes().subscribers.get(&self.delivery.peer).map(|it| it.0);
        subscriber.zip(self.sender_epoch).is_some_and(|(origin, sender)| origin.epoch() > sender)
    }

    /// The subscription needed now, if the current one includes it.
    fn narrowed<H: ReceiverHost>(&self, rx: &Receiving<H>, now: Now) -> Result<Subscription, End> {
        let merging = rx.merging();
        let is_current = self.members == member_counts(merging) && !merging.map().is_gone(rx.peer);
        let needed = rx.needed_subscription(now);
        needed.filter(|it| is_current && self.subscription.includes(*it)).ok_or(End::Resubscribe)
    }
}

/// The numbers of assigned and of retired ids. One of them changes whenever the member list does.
fn member_counts(merging: &Merging) -> (usize, usize) {
    let map = merging.map();
    (map.member_count(), map.all().filter(|id| map.is_gone(*id)).count())
}

/// Fails if the carrier has reported the end of the connection.
pub(super) fn check_open(link: &Link) -> Result<(), LinkError> {
    match link.disconnect() {
        None => Ok(()),
        Some(Disconnect::Eof) => Err(LinkError::Closed),
        Some(Disconnect::Failed(reason)) => Err(transport(reason)),
    }
}

pub(super) fn transport(error: impl ToString) -> LinkError {
    LinkError::Transport(error.to_string())
}
