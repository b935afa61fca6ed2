//! A link: what one region's leader tells, on its way to another's.

use std::collections::VecDeque;

use trefoil_clock::{Epoch, Lsn, RegionId, Shards, VersionVector};
use trefoil_log::FaultDisk;
use trefoil_replica::multi_leader::{Delivery, LogBounds, WalSender};
use trefoil_replication::leaderless::Header;
use trefoil_replication::multi_leader::{CausalDelivery, LinkError, Subscription};
use trefoil_store::crdt::clock_to_bytes;
use trefoil_wire::peer::{RecordBatch, Subscribe};

use super::region::{Region, steady_ms};
use super::sabotage::{Defect, spoil};

/// Messages that are under way at once.
const MESSAGES_MAX: usize = 6;
/// Who waits for another region's records for so long asks for them here, milliseconds.
const STUCK_AFTER_MS: u64 = 500;
/// Bytes of a state that are sampled at once, about.
const STATE_BATCH_LEN: usize = 8 << 10;

/// A one-way replication link between two regions, which can be delayed or cut.
pub(super) struct Link {
    /// Who hears.
    pub(super) to: u32,
    /// Who is heard.
    pub(super) from: u32,
    talk: Option<Talk>,
    severed_until_ms: u64,
    /// So many talks in a row waited for records that did not come.
    pub(super) stuck: u64,
}

/// What is said over one connection.
struct Talk {
    sender: WalSender<FaultDisk>,
    delivery: CausalDelivery,
    asked: Subscription,
    messages: VecDeque<Message>,
    said: Header,
    waits_since_ms: Option<u64>,
    /// What the listener is made to think that the sender holds.
    pub(super) told: Told,
}

/// A [`RecordBatch`] on its way.
struct Message {
    epoch: Epoch,
    end: Lsn,
    says: Header,
    /// What is still to be taken in.
    effects: Vec<u8>,
    is_new: bool,
}

impl Message {
    fn tell(&self) -> RecordBatch<'_> {
        RecordBatch { end: self.end, ..self.says.to_message() }
    }
}

/// For who spoils what is told.
#[derive(Default)]
pub(super) struct Told {
    /// What the sender held with the last record.
    pub(super) clock: Option<VersionVector>,
    /// Records of his own that were told.
    pub(super) records: u64,
}

impl Link {
    pub(super) fn new(to: u32, from: u32) -> Link {
        Link { to, from, talk: None, severed_until_ms: 0, stuck: 0 }
    }

    pub(super) fn is_of(&self, region: usize) -> bool {
        [self.to, self.from].contains(&(region as u32))
    }

    /// What was under way is lost.
    pub(super) fn cut(&mut self) {
        self.talk = None;
    }

    pub(super) fn sever(&mut self, until_ms: u64) {
        self.severed_until_ms = until_ms;
        self.cut();
    }

    pub(super) fn is_severed(&self, now_ms: u64) -> bool {
        now_ms < self.severed_until_ms
    }

    pub(super) fn has_messages(&self) -> bool {
        self.talk.as_ref().is_some_and(|talk| !talk.messages.is_empty())
    }

    /// Connects, tells, or hears. What came of what was heard.
    pub(super) fn go_on(
        &mut self,
        regions: &[Region],
        now_ms: u64,
        defect: Defect,
    ) -> Result<Option<Delivery>, String> {
        let [to, from] = [self.to, self.from].map(|at| &regions[at as usize]);
        let (node, own_ms) = (to.node(), to.now_ms());
        let id = RegionId(self.from);
        if self.is_severed(now_ms) {
            to.regions().set_link(id, Some(LinkError::Closed), own_ms);
            return Ok(None);
        }
        let wanted =
            to.regions().subscription(&node.replica, id, own_ms).ok_or("it does not lead")?;
        if self.talk.as_ref().is_some_and(|talk| !talk.asked.includes(wanted)) {
            self.cut();
        }
        let Some(talk) = &mut self.talk else {
            to.regions().on_disconnect(&node.replica, id);
            self.talk = Some(self.connect(to, from, wanted)?);
            to.regions().set_link(id, None, own_ms);
            return Ok(Some(Delivery::More));
        };
        if to.regions().is_stalled(&node.replica, &mut talk.delivery, own_ms) {
            self.get_stuck(to);
            return Ok(Some(Delivery::Blocked));
        }
        if talk.asked != wanted && self.stuck == 0 {
            talk.asked = wanted;
            talk.sender.relay(wanted.relays);
        }
        // It may have to read far before it tells anything.
        let is_told = talk.speak(from, to, defect)? || talk.sender.has_more();
        let Some(message) = talk.messages.front_mut() else {
            return Ok(is_told.then_some(Delivery::More));
        };
        if std::mem::take(&mut message.is_new) {
            to.regions().on_message(&node.replica, id, &message.tell(), own_ms);
            if defect == Defect::HoldsUnheard {
                to.regions().on_delivered(
                    &node.replica,
                    &talk.delivery,
                    message.epoch,
                    &message.tell(),
                );
            }
        }
        let mut rest = &message.effects[..];
        let heard = to.regions().deliver(&node.replica, &mut talk.delivery, &mut rest, own_ms);
        let heard = heard.map_err(|error| error.to_string())?;
        if defect == Defect::MergedUnowed {
            for shard in Shards::ALL.iter() {
                to.regions().quorum.track_merge((None, shard), || Lsn::ZERO, || ());
            }
        }
        let taken = message.effects.len() - rest.len();
        message.effects.drain(..taken);
        if message.effects.is_empty()
            && let Some(message) = talk.messages.pop_front()
        {
            to.regions().on_delivered(
                &node.replica,
                &talk.delivery,
                message.epoch,
                &message.tell(),
            );
        }
        if heard != Delivery::Blocked || taken > 0 {
            talk.waits_since_ms = None;
        }
        if heard == Delivery::Blocked
            && now_ms > *talk.waits_since_ms.get_or_insert(now_ms) + STUCK_AFTER_MS
        {
            self.get_stuck(to);
        }
        Ok(Some(heard))
    }

    /// What is waited for does not come: the next talk is to tell it.
    fn get_stuck(&mut self, to: &Region) {
        self.stuck += 1;
        self.cut();
        to.regions().on_disconnect(&to.node().replica, RegionId(self.from));
    }

    fn connect(&mut self, to: &Region, from: &Region, asked: Subscription) -> Result<Talk, String> {
        let names = to.regions().map().names();
        let listen = Subscribe {
            region: RegionId(self.to),
            origin: asked.origin,
            relays: if self.stuck > 0 { u64::MAX } else { asked.relays },
            shards: asked.shards.bits(),
            serves: asked.serves.bits(),
            acquiring: asked.takes.bits(),
            copies: to.regions().map().copies().unwrap_or(0) as u8,
            wants_state: self.stuck > 1,
            names: names.as_bytes(),
            clock: &clock_to_bytes(&to.clock()),
        };
        if listen.wants_state {
            self.stuck = 0;
        }
        let sender = WalSender::new(&from.node().replica, from.disk.clone(), &listen)
            .map_err(|error| error.to_string())?;
        let sender = sender.in_steps_of(STATE_BATCH_LEN);
        let (delivery, messages) =
            (CausalDelivery::new(RegionId(self.from), asked), VecDeque::new());
        let (waits_since_ms, told, said) = (None, Told::default(), Header::default());
        Ok(Talk { sender, delivery, asked, messages, said, waits_since_ms, told })
    }
}

impl Talk {
    /// Tells what is next, if there is room. Whether that was anything.
    fn speak(&mut self, from: &Region, to: &Region, defect: Defect) -> Result<bool, String> {
        let log = &from.node().replica.log;
        // No snapshot frees what is still to be told after a state.
        log.set_needed_after(self.sender.needed());
        let Some(written) = log.written_end().filter(|_| self.messages.len() < MESSAGES_MAX) else {
            return Ok(false);
        };
        let (durable, mut effects) = (log.durable(), Vec::new());
        let ends = LogBounds { written: &written, up_to: log.appended(), durable };
        self.sender
            .poll(&from.node().replica, ends, &mut effects)
            .map_err(|error| error.to_string())?;
        self.sender.validate();
        self.delivery.validate();
        if self.sender.has_pending_report() {
            // With `fsync no` nobody else would ask for one.
            log.want_sync();
        }
        let (end, mut quorum) = (self.sender.sent(), from.regions().quorum_core());
        let told = if defect == Defect::AnswersUnasked { Lsn(u64::MAX) } else { end };
        let acknowledged = match defect {
            Defect::HoldsInMemory => Lsn(u64::MAX),
            _ => from.node().replica.acknowledged(),
        };
        let says = quorum.respond(RegionId(to.number()), told, acknowledged);
        let (asks, wants_leases) = quorum.next_barrier(steady_ms());
        drop(quorum);
        let says = Header { waits: true, asks, wants_leases, ..says };
        let says = match defect {
            Defect::LeasesUnpromised if says.answers > 0 => Header { leases: Shards::ALL, ..says },
            _ => says,
        };
        if std::mem::replace(&mut self.said, says) == says && effects.is_empty() {
            return Ok(false);
        }
        self.sender.flush_dots(&mut effects);
        let effects = spoil(defect, effects, &mut self.told, (from, to));
        let epoch = from.node().replica.replication.epoch();
        self.messages.push_back(Message { epoch, end, says, effects, is_new: true });
        Ok(true)
    }
}
