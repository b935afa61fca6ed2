//! Carries membership messages over the authenticated peer transport.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use mio::{Events, Poll, Token, Waker};
use trefoil_clock::NodeId;
use trefoil_cluster::state::PeerAddress;
use trefoil_membership::Message;
use trefoil_replica::control::network::ControlNetwork as _;

use crate::transport::{
    Connector, Discovery, Introduction, LinkKind, Network, Received, Rejection,
};

const CHANNEL: u8 = 1;
const TICK: Duration = Duration::from_millis(50);

pub(super) struct Link {
    poll: Poll,
    events: Events,
    own: PeerAddress,
    pub(super) network: Network,
    pub(super) discovery: Discovery,
}

impl Link {
    pub(super) fn open(
        connector: &Connector,
        own: Introduction,
        seeds: Vec<PeerAddress>,
    ) -> io::Result<Link> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), Token(0))?;
        let wake = Arc::new(move || _ = waker.wake());
        let (address, registry) = (own.address.clone(), poll.registry().try_clone()?);
        let mut network =
            Network::new(connector.clone(), LinkKind::Membership, own, registry, wake);
        network.set_seeds(seeds);
        let events = Events::with_capacity(64);
        Ok(Link { poll, events, own: address, network, discovery: Discovery::default() })
    }

    /// Waits up to one tick for messages. Fails if another process runs under this node's id.
    pub(super) fn receive(&mut self) -> io::Result<Vec<(Received, Message)>> {
        match self.poll.poll(&mut self.events, Some(TICK)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            other => other?,
        }
        self.network.on_events(&self.events);
        let mut messages = Vec::new();
        for received in self.network.turn() {
            match received.channel {
                CHANNEL => {
                    messages.extend(Message::decode(&received.body).map(|it| (received, it)));
                }
                _ if received.is_outdated => {}
                Discovery::CHANNEL => self.discovery.on_message(&mut self.network, &received),
                _ => {}
            }
        }
        match self.network.take_rejection() {
            None => Ok(messages),
            Some(Rejection::Duplicate(at) | Rejection::Superseded(at)) => {
                Err(io::Error::other(format!(
                    "a node with this id is already running at {at}. Was the data directory copied? \
                 Start additional nodes with an empty directory"
                )))
            }
        }
    }

    /// A node without a known address can only be answered on the connection that it opened.
    pub(super) fn send(&mut self, to: NodeId, address: Option<&PeerAddress>, message: &Message) {
        match address {
            Some(address) => {
                let body = message.encode();
                self.network.send(CHANNEL, Some(to), address, &body);
                if message.is_for_any_node() && !self.network.is_linked(to) {
                    // The node at that address may be the member with an empty disk.
                    self.network.deliver(CHANNEL, None, address, &body);
                }
            }
            None => _ = self.network.deliver(CHANNEL, Some(to), &self.own, &message.encode()),
        }
    }

    pub(super) fn send_to_seed(&mut self, seed: &PeerAddress, message: &Message) {
        self.network.send(CHANNEL, None, seed, &message.encode());
    }
}
