//! Failure detection by SWIM gossip, and discovery of the nodes' current addresses.
//!
//! Nodes that are out of touch exchange address books, so a cluster whose nodes have all moved
//! reconnects through any one seed, even before Raft can record the new addresses.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use trefoil_clock::{ClusterId, NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_gossip::{
    Action, Generation, Gossip, Identity, MemberState, Metadata, NodeRecord, Options,
};

use crate::message::Sighting;
use crate::table::Table;

/// After a start, a node that has not been seen yet is only suspected for this long.
const GRACE_MS: u64 = 4_000;

/// The failure detector's verdict on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Liveness {
    /// It answers probes.
    Alive,
    /// It has missed a probe.
    Suspect,
    /// It has not refuted the suspicion in time.
    Down,
}

impl Liveness {
    /// The word that operators see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Liveness::Alive => "alive",
            Liveness::Suspect => "suspect",
            Liveness::Down => "down",
        }
    }
}

pub(super) struct Detector {
    node: NodeId,
    gossip: Gossip,
    book: SortedMap<NodeId, Sighting>,
    /// Nodes that have started since this one last sent them its book.
    started: SortedSet<NodeId>,
    /// When each node's last packet arrived.
    received_ms: SortedMap<NodeId, u64>,
    grace_until_ms: Option<u64>,
    actions: Vec<Action>,
}

impl Detector {
    pub(super) fn new(
        now_ms: u64,
        cluster: ClusterId,
        node: NodeId,
        generation: u64,
        address: &PeerAddress,
    ) -> Detector {
        // The timeout allows for a round trip between continents.
        let options = Options {
            cluster: Some(cluster),
            probe_period_ms: 800,
            probe_timeout_ms: 380,
            suspicion_periods: 3,
            ..Options::default()
        };
        let gossip = Gossip::new(options, record(node, generation), node.0 as u64, now_ms);
        Detector {
            node,
            gossip: gossip.expect("an empty record fits"),
            book: [(node, Sighting { generation, address: address.clone() })].into(),
            started: SortedSet::new(),
            received_ms: SortedMap::new(),
            grace_until_ms: Some(now_ms + GRACE_MS),
            actions: Vec::new(),
        }
    }

    pub(super) fn liveness(&self, node: NodeId) -> Liveness {
        match self.gossip.member(node).map(|row| row.state) {
            _ if node == self.node => Liveness::Alive,
            Some(MemberState::Alive) => Liveness::Alive,
            Some(MemberState::Suspect) => Liveness::Suspect,
            None if self.grace_until_ms.is_some() => Liveness::Suspect,
            Some(MemberState::Down | MemberState::Left) | None => Liveness::Down,
        }
    }

    /// Whether a packet from `node` has arrived since `dead` was declared down. Nodes that fail
    /// together are probed one by one, so the verdict [`Liveness::Alive`] does not show that.
    pub(super) fn has_outlived(&self, node: NodeId, dead: NodeId) -> bool {
        let down_ms = self.gossip.member(dead).map(|row| row.since_ms);
        node == self.node || self.received_ms.get(&node).copied() > down_ms
    }

    pub(super) fn address_of(&self, node: NodeId) -> Option<&PeerAddress> {
        self.book.get(&node).map(|sighting| &sighting.address)
    }

    pub(super) fn addresses(&self) -> SortedMap<NodeId, Sighting> {
        self.book.clone()
    }

    /// Whether to send the address book to a node now.
    pub(super) fn needs_addresses(&mut self, node: NodeId) -> bool {
        self.started.remove(&node) || self.liveness(node) != Liveness::Alive
    }

    pub(super) fn on_addresses(
        &mut self,
        now_ms: u64,
        book: SortedMap<NodeId, Sighting>,
        table: &Table,
    ) {
        for (node, sighting) in book {
            let is_new = self.book.get(&node).is_none_or(|it| it.generation < sighting.generation);
            if !is_new || table.member_of(node).is_none() {
                continue;
            }
            self.gossip.introduce(now_ms, &[record(node, sighting.generation)], &mut self.actions);
            if node == self.node {
                self.supersede(sighting.generation);
            } else {
                self.book.insert(node, sighting);
                self.started.insert(node);
            }
        }
    }

    /// An earlier process of this node had a higher generation, because its system clock was ahead.
    /// The other nodes would ignore this one and its address for as long.
    fn supersede(&mut self, earlier: u64) {
        let Generation(current) = self.gossip.own().identity.generation;
        if current > earlier {
            self.book.entry(self.node).and_modify(|own| own.generation = current);
            self.started.extend(self.book.keys().filter(|node| **node != self.node));
        }
    }

    /// Forgets the other nodes that are no longer `needed`. Gossip keeps its own record of a dead
    /// node for a day, so that old rumors do not bring it back.
    pub(super) fn retain(&mut self, needed: impl Fn(NodeId) -> bool) {
        self.book.retain(|node, _| *node == self.node || needed(*node));
        self.started.retain(|node| needed(*node));
        self.received_ms.retain(|node, _| needed(*node));
    }

    pub(super) fn on_packet(&mut self, now_ms: u64, from: NodeId, packet: &[u8]) {
        self.received_ms.insert(from, now_ms);
        self.gossip.on_datagram(now_ms, virtual_address(from), packet, &mut self.actions);
    }

    /// Runs the timers and returns the gossip packets to send.
    pub(super) fn poll(&mut self, now_ms: u64) -> Vec<(NodeId, Vec<u8>)> {
        self.grace_until_ms.take_if(|until_ms| *until_ms <= now_ms);
        if self.gossip.deadline().is_some_and(|at_ms| at_ms <= now_ms) {
            self.gossip.on_timeout(now_ms, &mut self.actions);
        }
        let packet = |action| {
            let Action::Send { to, datagram } = action else { return None };
            let IpAddr::V6(id) = to.ip() else { return None };
            Some((NodeId(id.to_bits()), datagram))
        };
        self.actions.drain(..).filter_map(packet).collect()
    }
}

/// Messages are routed by node id, so gossip gets addresses that encode it.
fn virtual_address(node: NodeId) -> SocketAddr {
    (Ipv6Addr::from_bits(node.0), 0).into()
}

fn record(id: NodeId, generation: u64) -> NodeRecord {
    let identity =
        Identity { id, generation: Generation(generation), address: virtual_address(id) };
    NodeRecord::new(identity, Metadata::default())
}
