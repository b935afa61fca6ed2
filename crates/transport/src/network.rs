//! Best-effort messages between nodes, over connections that are opened on demand.
//!
//! Messages are routed by node id, on a link that either side has dialed. An address is only a
//! hint where to dial: while a node has no link, the seeds are dialed too, which is how members
//! find each other after they have all moved. Messages may be lost or reordered, so senders retry.

use std::collections::VecDeque;

use mio::{Events, Registry, Token};
use trefoil_clock::{FeatureLevel, NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_replica::control::network::{ControlNetwork, Members};

use super::dialer::Dialer;
use super::links::Links;
use super::{Connector, Introduction, LinkKind, Received, Rejection, Wake};
use crate::clock::uptime_ms;

/// Limits on messages that wait for a connection: their number, size and age.
const QUEUED_MAX: usize = 128;
const QUEUED_BYTES_MAX: usize = 16 << 10;
const QUEUED_MS: u64 = 200;
/// How long to wait for the result of dialing a node that has closed its link.
const REDIAL_MS: u64 = 2_000;

/// One thread's connections of one kind. It uses the poll's tokens from 16 up.
pub struct Network {
    links: Links,
    dialer: Dialer,
    seeds: Vec<PeerAddress>,
    queued: VecDeque<Queued>,
    /// The members that closed their last link, their addresses, and when that was.
    closed: SortedMap<NodeId, (PeerAddress, u64)>,
    wake: Wake,
}

struct Queued {
    channel: u8,
    node: Option<NodeId>,
    address: PeerAddress,
    body: Vec<u8>,
    expires_ms: u64,
}

impl Network {
    /// Starts accepting connections of `kind`. `wake` must interrupt the poll of `registry`.
    pub fn new(
        connector: Connector,
        kind: LinkKind,
        own: Introduction,
        registry: Registry,
        wake: Wake,
    ) -> Network {
        Network {
            dialer: Dialer::new(&connector, kind, Wake::clone(&wake)),
            links: Links::new(connector, registry, own),
            seeds: Vec::new(),
            queued: VecDeque::new(),
            closed: SortedMap::new(),
            wake,
        }
    }

    /// Sets the addresses at which nodes without a link are looked for.
    pub fn set_seeds(&mut self, seeds: Vec<PeerAddress>) {
        self.seeds = seeds;
    }

    /// Returns the reason if another node has refused this process since the last call.
    pub fn take_rejection(&mut self) -> Option<Rejection> {
        self.links.rejection.take()
    }

    /// The nodes that have closed their last link and then refused a new one, as a process that has
    /// died does. Connections that were only reset, for example by a proxy, do not count.
    pub fn take_disconnected(&mut self) -> Vec<NodeId> {
        let now_ms = uptime_ms();
        let Network { links, dialer, closed, .. } = self;
        closed.retain(|node, (_, at_ms)| {
            links.to_node(*node).is_none() && now_ms < *at_ms + REDIAL_MS
        });
        let dead =
            closed.extract_if(.., |_, (address, at_ms)| dialer.has_failed_since(address, *at_ms));
        dead.map(|(node, _)| node).collect()
    }

    /// Dials the members that have just closed their last link.
    fn redial_closed(&mut self, now_ms: u64) {
        for node in std::mem::take(&mut self.links.closed_by) {
            let member = self.links.members().get(&node).filter(|_| !self.is_linked(node));
            let Some(address) = member.map(|it| it.address.clone()) else { continue };
            self.dialer.forget_closed(&self.links);
            self.dialer.want(now_ms, &address);
            self.closed.insert(node, (address, now_ms));
        }
    }

    /// Notes which sockets are ready. Tokens of other sources are ignored.
    pub fn on_events(&mut self, events: &Events) {
        for event in events {
            self.links.on_event(event.token());
        }
    }

    /// Does all pending I/O without blocking. Call it after each poll, and on a short timer.
    pub fn turn(&mut self) -> Vec<Received> {
        let now_ms = uptime_ms();
        self.dialer.turn(now_ms, &mut self.links);
        let received = self.links.exchange(now_ms);
        self.redial_closed(now_ms);
        let mut queued = std::mem::take(&mut self.queued);
        queued.retain(|it| {
            now_ms < it.expires_ms && !self.deliver(it.channel, it.node, &it.address, &it.body)
        });
        self.queued = queued;
        if self.links.has_unread() {
            (self.wake)();
        }
        received
    }

    fn links_at(&self, address: &PeerAddress) -> Vec<Token> {
        let is_active = |token: &Token| self.links.node_of(*token).is_some();
        let mut tokens: Vec<Token> = self.dialer.links(address).filter(is_active).collect();
        if tokens.is_empty() {
            tokens.extend(self.links.to_announced(address));
        }
        tokens
    }
}

impl ControlNetwork for Network {
    fn reply(&mut self, to: &Received, body: &[u8]) {
        if let Some(token) = self.links.to_node(to.node) {
            self.links.send(token, to.channel, body);
        }
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.links.to_node(node).is_some()
    }

    fn common_level(&self, node: NodeId) -> Option<FeatureLevel> {
        self.links.level_of(self.links.to_node(node)?)
    }

    fn send(&mut self, channel: u8, node: Option<NodeId>, address: &PeerAddress, body: &[u8]) {
        let now_ms = uptime_ms();
        let is_sent = self.deliver(channel, node, address, body);
        if node.is_none() || !is_sent {
            self.dialer.want(now_ms, address);
        }
        if is_sent {
            return;
        }
        for seed in &self.seeds {
            self.dialer.want(now_ms, seed);
        }
        if self.queued.len() < QUEUED_MAX && body.len() <= QUEUED_BYTES_MAX {
            let (address, body) = (address.clone(), body.to_vec());
            self.queued.push_back(Queued {
                channel,
                node,
                address,
                body,
                expires_ms: now_ms + QUEUED_MS,
            });
        }
    }

    fn deliver(
        &mut self,
        channel: u8,
        node: Option<NodeId>,
        address: &PeerAddress,
        body: &[u8],
    ) -> bool {
        let tokens = match node {
            Some(node) => self.links.to_node(node).into_iter().collect(),
            None => self.links_at(address),
        };
        for &token in &tokens {
            // A message by address only looks for a node, and strangers discard it.
            if node.is_none() || !self.links.is_outdated(token) {
                self.links.send(token, channel, body);
            }
        }
        !tokens.is_empty()
    }

    fn nodes_at(&self, address: &PeerAddress) -> Option<SortedSet<NodeId>> {
        self.dialer.nodes_at(address, &self.links)
    }

    fn lacks_member_table(&self, address: &PeerAddress) -> bool {
        self.dialer.lacks_member_table(address)
    }

    fn refusal(&self) -> Option<String> {
        self.dialer.refusal(uptime_ms())
    }

    fn set_members(&mut self, members: Members) {
        self.links.set_members(members);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use mio::Poll;
    use trefoil_clock::{ClusterId, Identity};
    use trefoil_config::settings::Settings;

    use super::super::PeerListener;
    use super::*;

    struct Host {
        poll: Poll,
        network: Network,
        address: PeerAddress,
    }

    impl Host {
        fn start(node: u128) -> Host {
            trefoil_node::worker::install_commands(std::iter::empty(), &[]);
            let settings = Settings::default();
            *settings.replication.peer.write().expect("unpoisoned") = b"127.0.0.1:0".to_vec();
            let identity = Identity { node: NodeId(node), cluster: ClusterId(1) };
            let listener = PeerListener::bind(&settings, None).expect("a free port");
            let connector = listener
                .start(&settings, identity, Some(FeatureLevel::PREVIOUS), true, |accept| {
                    _ = std::thread::spawn(accept);
                    Ok(())
                })
                .expect("a thread");
            let address = PeerAddress::from(connector.address().expect("it listens"));
            let poll = Poll::new().expect("a poll");
            let registry = poll.registry().try_clone().expect("a descriptor");
            let own = Introduction { address: address.clone(), generation: 1 };
            let network =
                Network::new(connector, LinkKind::Control, own, registry, Arc::new(|| ()));
            Host { poll, network, address }
        }

        fn turn(&mut self) -> Vec<Received> {
            let mut events = Events::with_capacity(8);
            self.poll.poll(&mut events, Some(Duration::from_millis(1))).expect("it polls");
            self.network.on_events(&events);
            self.network.turn()
        }
    }

    #[test]
    fn a_large_message_reaches_its_node_and_not_the_owner_of_its_old_address() {
        let [mut sender, mut moved, mut successor] = [1, 2, 3].map(Host::start);
        sender.network.set_seeds(vec![moved.address.clone()]);
        let body = b"seventeen bytes..".repeat(1 << 20);
        let deadline = Instant::now() + Duration::from_secs(60);
        let message = loop {
            assert!(Instant::now() < deadline, "the message did not arrive");
            sender.network.send(7, Some(NodeId(2)), &successor.address, &body);
            assert!(sender.turn().is_empty() && successor.turn().is_empty());
            if let Some(message) = moved.turn().pop() {
                break message;
            }
        };
        assert_eq!((message.node, message.channel), (NodeId(1), 7));
        assert!(message.address == sender.address && message.body == body);
    }
}
