//! One WAL receiver thread for each other region or leaderless node.
//!
//! The thread dials the peer's addresses until it finds the leader, subscribes to its log, and
//! passes the messages to [`trefoil_replica::multi_leader`]. It uses a blocking socket.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_clock::{Epoch, FeatureLevel, Identity, RegionId};
use trefoil_config::region_map::{Address, Participation};
use trefoil_node::node::Node;
use trefoil_replica::data_dir::SHARD;
use trefoil_replica::multi_leader::{Delivery, decompress};
use trefoil_replica::regions::{Home, Regions};
use trefoil_replication::multi_leader::{
    CausalDelivery, Escalation, LinkError, Refusal, Subscription,
};
use trefoil_store::crdt::clock_to_bytes;
use trefoil_wire::peer::{
    ClusterSecret, Fence, FrameReader, Greeting, Hello, Listen, Message, Peer, SecretState, Tell,
    VersionRange, encode,
};

use crate::allocator::MetadataWatch;
use crate::baton::Baton;
use crate::clock::wall_ms;
use crate::node_link;
use crate::peers::{PeerTls, connect, is_late};
use crate::threads::{join, or_exit, spawn};

/// Also the interval of periodic work on an idle link.
const READ_TIMEOUT: Duration = Duration::from_millis(50);
const REDIAL_AFTER: Duration = Duration::from_millis(250);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a record may wait for its dependencies before the subscription is escalated.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an escalated subscription lasts.
const RELAY_ALL_FOR: Duration = Duration::from_secs(30);
const LOG_AGAIN_AFTER: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(1);
/// The interval of periodic work on a busy link.
const TICK: Duration = Duration::from_millis(10);

/// Merged records beyond this size go to the log before their message ends.
const QUEUED_BYTES_MAX: usize = 512 << 10;

/// The running receiver threads.
pub(crate) struct WalReceivers {
    stop: Arc<AtomicBool>,
    supervisor: Option<JoinHandle<()>>,
}

impl WalReceivers {
    pub(crate) fn start(
        node: &Arc<Node>,
        baton: &Baton,
        tls: Option<PeerTls>,
        client_port: u16,
    ) -> Result<WalReceivers> {
        let stop = Arc::new(AtomicBool::new(false));
        if node.regions.is_none() {
            return Ok(WalReceivers { stop, supervisor: None });
        }
        let receiver = {
            let (node, baton, stop) = (Arc::clone(node), baton.clone(), Arc::clone(&stop));
            move |region| WalReceiver {
                node: Arc::clone(&node),
                baton: baton.clone(),
                region,
                tls: tls.clone(),
                secret: trefoil_node::startup::cluster_secret(&node.settings),
                client_port,
                stop: Arc::clone(&stop),
                escalation: Escalation::default(),
                metadata: MetadataWatch::default(),
                logged: Vec::new(),
                logged_up: false,
                members: (0, 0),
            }
        };
        let (node, is_stopped) = (Arc::clone(node), Arc::clone(&stop));
        let run =
            move || or_exit(supervise(&node, &is_stopped, receiver).map_err(std::io::Error::other));
        Ok(WalReceivers { stop, supervisor: Some(spawn("receivers".into(), run)?) })
    }

    pub(crate) fn stop(self) -> Result<()> {
        self.stop.store(true, Relaxed);
        self.supervisor.map_or(Ok(()), join)
    }
}

/// Starts a receiver for each peer that the map has or gains. A receiver ends with its peer's removal.
fn supervise(
    node: &Node,
    stop: &AtomicBool,
    receiver: impl Fn(RegionId) -> WalReceiver,
) -> Result<()> {
    let regions = node.regions.as_ref().expect("a node of several regions");
    let mut threads = BTreeMap::new();
    loop {
        let map = regions.map();
        for peer in map.others() {
            if let Entry::Vacant(slot) = threads.entry(peer) {
                let receiver = receiver(peer);
                slot.insert(spawn(format!("from-{}", map.name(peer)), move || receiver.run())?);
            }
        }
        if !map.is_live() || stop.load(Relaxed) {
            return threads.into_values().try_for_each(join);
        }
        // Receivers run the timers, but a sole member has none.
        if map.others().next().is_none() {
            regions.tick(node, wall_ms());
        }
        thread::sleep(READ_TIMEOUT);
    }
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

struct WalReceiver {
    node: Arc<Node>,
    baton: Baton,
    region: RegionId,
    tls: Option<PeerTls>,
    secret: Option<ClusterSecret>,
    client_port: u16,
    stop: Arc<AtomicBool>,
    escalation: Escalation,
    metadata: MetadataWatch,
    /// Recently logged errors.
    logged: Vec<(LinkError, Instant)>,
    /// Whether the latest log line about this link said that it is up.
    logged_up: bool,
    /// The [`WalReceiver::member_counts`] of the current subscription.
    members: (usize, usize),
}

impl WalReceiver {
    fn regions(&self) -> &Regions {
        self.node.regions.as_ref().expect("a node of several regions")
    }

    fn run(mut self) {
        for attempt in 0.. {
            let map = self.regions().map();
            let addresses = map.nodes(self.region);
            if self.stop.load(Relaxed)
                || addresses.is_empty()
                || map.participation() == Participation::Removed
            {
                return;
            }
            let address = &addresses[attempt % addresses.len()].clone();
            if self.node.replication.is_leading() {
                let received = self.listen(address);
                self.regions().on_disconnect(&self.node, self.region);
                self.regions().tick(&self.node, wall_ms());
                match received {
                    Ok(()) => continue,
                    Err(error) => self.on_link_down(address, error),
                }
            } else {
                self.regions().set_link(self.region, Some(LinkError::NotLeader), wall_ms());
            }
            // Two nodes whose links keep failing would otherwise wake each other in a busy loop.
            thread::sleep(TICK);
            self.regions().redial.wait(self.region, REDIAL_AFTER);
        }
    }

    /// Records why the link is down. Repeats of the same reason are logged only occasionally.
    fn on_link_down(&mut self, (host, port): &Address, error: LinkError) {
        self.logged.retain(|(_, at)| at.elapsed() < LOG_AGAIN_AFTER);
        if !self.logged.iter().any(|(logged, _)| *logged == error) {
            let name = self.regions().map().name(self.region);
            tracing::warn!("replication link to \"{name}\" ({host}:{port}) is down: {error}");
            self.logged_up = false;
            self.logged.push((error.clone(), Instant::now()));
        }
        self.regions().set_link(self.region, Some(error), wall_ms());
    }

    /// Runs one connection. `Ok` means that it must be reopened with another subscription.
    fn listen(&mut self, (host, port): &Address) -> Result<(), LinkError> {
        let stream = connect(host, *port).map_err(transport)?;
        node_link::tune(&stream);
        // The TLS handshake can't resume after a read timeout.
        let timeout = |duration| stream.set_read_timeout(Some(duration));
        timeout(HANDSHAKE_TIMEOUT).map_err(transport)?;
        let link = stream.try_clone().map_err(transport)?;
        let mut link: Box<dyn Stream> = match &self.tls {
            None => Box::new(link),
            Some(tls) => tls.connect(link, host).map_err(transport)?,
        };
        timeout(READ_TIMEOUT).map_err(transport)?;
        let mut reader = FrameReader::new();
        let peer = self.handshake(&mut *link, &mut reader)?;
        let home = Home { node: peer.node, host: host.clone(), port: peer.client_port };
        self.regions().set_home(self.region, home);
        let mut current = self.subscribe(&mut *link)?;
        let mut inbound = CausalDelivery::new(self.region, current);
        let timeout_seconds =
            self.node.settings.replication.repl_timeout_seconds.load(Relaxed).max(1);
        let (begun, mut received, mut ticked) = (Instant::now(), Instant::now(), Instant::now());
        while !self.stop.load(Relaxed) {
            while let Some((fence, message)) = reader.next_message().map_err(transport)? {
                match message {
                    Message::Tell(message) => {
                        self.take_level(&peer)?;
                        if !self.on_message(&mut inbound, (fence.epoch, &message), current)? {
                            return Ok(());
                        }
                    }
                    Message::Refuse(refuse) => return Err(LinkError::Refused(refuse.text.into())),
                    _ => return Err(LinkError::UnexpectedMessage),
                }
            }
            if ticked.elapsed() < TICK {
                if receive(&mut *link, &mut reader)? {
                    received = Instant::now();
                }
                continue;
            }
            ticked = Instant::now();
            self.tick();
            self.compare(&mut *link)?;
            if self.escalation.relays_all()
                && begun.elapsed() > RELAY_ALL_FOR
                && !self.is_transferring()
            {
                self.escalation = Escalation::default();
                return Ok(());
            }
            if self.regions().is_stalled(&self.node, &mut inbound, wall_ms()) {
                self.escalation.on_stall();
                return Err(LinkError::Stalled);
            }
            let Some(subscription) = self.narrowed(current) else {
                return Ok(());
            };
            // Stop the relaying for members that are reachable again.
            if subscription != current && !self.escalation.relays_all() {
                self.send(&mut *link, &Message::Relay { regions: subscription.relays })?;
                current = subscription;
            }
            if received.elapsed() > Duration::from_secs(timeout_seconds) {
                return Err(LinkError::Timeout);
            }
        }
        Ok(())
    }

    fn tick(&mut self) {
        // Before the tick drops metadata, so that the watch sees its peak.
        self.metadata.poll(&self.node.keyspace);
        self.regions().tick(&self.node, wall_ms());
    }

    /// Takes over the feature level that the sender requires, before its records are merged.
    fn take_level(&self, peer: &Peer) -> Result<(), LinkError> {
        let level = FeatureLevel(peer.versions.min);
        if level <= self.node.feature_level.required() {
            return Ok(());
        }
        self.node.require_feature_level(level).map_err(transport)
    }

    /// Merges and acknowledges a message. Returns false if the link must close first.
    fn on_message(
        &mut self,
        inbound: &mut CausalDelivery,
        (epoch, message): (Epoch, &Tell<'_>),
        current: Subscription,
    ) -> Result<bool, LinkError> {
        self.regions().on_message(&self.node, self.region, message, wall_ms());
        let effects = decompress(message).ok_or(LinkError::Corrupt)?;
        let is_delivered = self.deliver(inbound, &effects, current)?;
        if is_delivered {
            if !std::mem::replace(&mut self.logged_up, true) {
                let name = self.regions().map().name(self.region);
                tracing::info!("replication link to \"{name}\" is up");
            }
            self.baton.carry(|| self.regions().on_delivered(&self.node, inbound, epoch, message));
            if self.regions().quorum_core().primaries.is_electing() {
                self.tick();
            }
        }
        Ok(is_delivered)
    }

    fn handshake(
        &self,
        stream: &mut dyn Stream,
        reader: &mut FrameReader,
    ) -> Result<Peer, LinkError> {
        let Identity { node, cluster } = self.node.replication.identity();
        let own = Hello {
            versions: VersionRange::since(self.node.feature_level.required()),
            node,
            cluster,
            nonce: rand::random(),
            client_port: self.client_port,
            secret: SecretState::Unset,
        };
        let (mut out, begun) = (Vec::new(), Instant::now());
        let mut greeting = Greeting::dial(own, self.secret.clone(), &mut out);
        while begun.elapsed() < HANDSHAKE_TIMEOUT {
            stream.write_all(&out).map_err(transport)?;
            out.clear();
            let greeted = greeting.read(reader.unread(), &mut out).map_err(transport)?;
            reader.consume(greeted.used);
            if let Some(peer) = greeted.peer {
                if !self.regions().map().admits(peer.node, self.region) {
                    return Err(LinkError::Refused(Refusal::NotMember.to_string()));
                }
                return stream.write_all(&out).map(|()| peer).map_err(transport);
            }
            if out.is_empty() {
                receive(stream, reader)?;
            }
        }
        Err(LinkError::HandshakeTimeout)
    }

    /// The subscription needed now; `None` unless this node leads its region.
    fn subscription(&self) -> Option<Subscription> {
        let subscription = self.regions().subscription(&self.node, self.region, wall_ms())?;
        self.node.replication.is_leading().then_some(subscription)
    }

    fn is_transferring(&self) -> bool {
        self.regions().is_transferring(self.region)
    }

    /// The subscription needed now, if it is a subset of the `current` one.
    fn narrowed(&self, current: Subscription) -> Option<Subscription> {
        let is_current =
            self.members == self.member_counts() && !self.regions().map().is_gone(self.region);
        self.subscription().filter(|subscription| is_current && current.includes(*subscription))
    }

    /// The numbers of assigned and of retired ids. One of them changes whenever the member list does.
    fn member_counts(&self) -> (usize, usize) {
        let map = self.regions().map();
        (map.member_count(), map.all().filter(|id| map.is_gone(*id)).count())
    }

    fn subscribe(&mut self, stream: &mut dyn Stream) -> Result<Subscription, LinkError> {
        self.members = self.member_counts();
        let current = self.subscription().ok_or(LinkError::NotLeader)?;
        let regions = self.regions();
        let wants_state = self.escalation.wants_state() || regions.is_joining(&self.node);
        let relays = if self.escalation.relays_all() { u64::MAX } else { current.relays };
        let names = regions.map().names();
        let listen = Listen {
            region: regions.map().own(),
            origin: current.origin,
            relays,
            shards: current.shards.bits(),
            serves: current.serves.bits(),
            takes: current.takes.bits(),
            copies: regions.map().copies().unwrap_or(0) as u8,
            wants_state,
            names: names.as_bytes(),
            clock: &clock_to_bytes(&self.node.keyspace.clock()),
        };
        self.send(stream, &Message::Listen(listen))?;
        if wants_state {
            self.escalation = Escalation::default();
        }
        Ok(current)
    }

    /// Advances a running REPLICATION VERIFY.
    fn compare(&self, stream: &mut dyn Stream) -> Result<(), LinkError> {
        let request = self.regions().compare(&self.node, self.region, wall_ms());
        let Some(stripes) = request? else { return Ok(()) };
        self.send(stream, &Message::Compare { stripes: &stripes })
    }

    fn send(&self, stream: &mut dyn Stream, message: &Message<'_>) -> Result<(), LinkError> {
        let mut out = Vec::new();
        encode(&self.fence(), message, &mut out);
        stream.write_all(&out).map_err(transport)
    }

    fn fence(&self) -> Fence {
        let Identity { node, cluster } = self.node.replication.identity();
        let epoch = self.node.replication.epoch();
        Fence { cluster, shard: SHARD, epoch, sender: node }
    }

    /// Merges all `effects`, waiting as needed. Returns false on shutdown, or if the subscription
    /// must change.
    fn deliver(
        &mut self,
        inbound: &mut CausalDelivery,
        mut effects: &[u8],
        current: Subscription,
    ) -> Result<bool, LinkError> {
        let regions = self.regions();
        if !regions.link(self.region).is_up {
            regions.set_link(self.region, None, wall_ms());
        }
        let mut since = Instant::now();
        loop {
            let before = effects.len();
            let received = self.regions().deliver(&self.node, inbound, &mut effects, wall_ms());
            let is_progressing = matches!(received, Ok(Delivery::All | Delivery::More));
            if !is_progressing || self.node.log.bytes() > QUEUED_BYTES_MAX {
                self.node.log.pass_on();
            }
            if effects.len() < before {
                since = Instant::now();
            }
            match received? {
                Delivery::All => return Ok(true),
                Delivery::More => {}
                Delivery::Lost => return Err(LinkError::SenderLostData),
                Delivery::NotLeading => return Err(LinkError::Deposed),
                Delivery::Blocked | Delivery::Paused if self.stop.load(Relaxed) => {
                    return Ok(false);
                }
                Delivery::Paused => {
                    since = Instant::now();
                    self.regions().tick(&self.node, wall_ms());
                    thread::sleep(RETRY_AFTER);
                }
                Delivery::Blocked if since.elapsed() > STALL_TIMEOUT => {
                    self.escalation.on_stall();
                    return Err(LinkError::Stalled);
                }
                Delivery::Blocked => {
                    self.regions().tick(&self.node, wall_ms());
                    if self.narrowed(current).is_none() {
                        return Ok(false);
                    }
                    thread::sleep(RETRY_AFTER);
                }
            }
        }
    }
}

/// Reads from the socket. Returns false on a timeout.
fn receive(stream: &mut dyn Stream, reader: &mut FrameReader) -> Result<bool, LinkError> {
    match stream.read(reader.space()) {
        Ok(0) => Err(LinkError::Closed),
        Ok(count) => {
            reader.filled(count);
            Ok(true)
        }
        Err(error) if is_late(&error) || error.kind() == ErrorKind::Interrupted => Ok(false),
        Err(error) => Err(transport(error)),
    }
}

fn transport(error: impl ToString) -> LinkError {
    LinkError::Transport(error.to_string())
}
