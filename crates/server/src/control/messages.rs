//! Routes messages between the network and the control, gossip and bootstrap state machines.

use std::io;

use trefoil_clock::NodeId;
use trefoil_cluster::control::{Action, ControlStart};
use trefoil_cluster::state::{ControlState, Member, PeerAddress};

use super::{ControlThread, start};
use crate::clock::uptime_ms;
use crate::transport::{Discovery, Introduction, Received, Rejection, gossip_address};

const CONTROL_CHANNEL: u8 = 1;
const GOSSIP_CHANNEL: u8 = 2;

pub(super) fn introduction(member: &Member) -> Introduction {
    Introduction { address: member.addresses.peers.clone(), generation: member.generation }
}

impl ControlThread {
    pub(super) fn receive(&mut self) -> io::Result<()> {
        let messages = self.network.turn();
        self.check_identity()?;
        messages.iter().try_for_each(|message| self.on_message(message))?;
        if self.discovery.turn(&mut self.network) {
            self.found_cluster()?;
        }
        Ok(())
    }

    fn on_message(&mut self, message: &Received) -> io::Result<()> {
        let Received { node, is_outdated, address, channel, body } = message;
        match *channel {
            CONTROL_CHANNEL if *is_outdated && self.may_be_joined() => {
                self.on_outdated_message(message)?;
            }
            _ if *is_outdated => {}
            CONTROL_CHANNEL if self.may_be_joined() => {
                let mut out = Vec::new();
                self.control.on_datagram(uptime_ms(), address, body, &mut out);
                self.carry_out(out)?;
            }
            GOSSIP_CHANNEL => {
                self.gossiping.on_datagram(uptime_ms(), gossip_address(*node), body);
                self.carry_out_gossip()?;
            }
            Discovery::CHANNEL => self.discovery.on_message(&mut self.network, message),
            _ => {}
        }
        Ok(())
    }

    fn on_outdated_message(&mut self, message: &Received) -> io::Result<()> {
        let mut out = Vec::new();
        self.control.on_outdated_datagram(uptime_ms(), &message.address, &message.body, &mut out);
        out.retain(|action| match action {
            Action::Send { node, datagram, .. } if *node == Some(message.node) => {
                self.network.reply(message, datagram);
                false
            }
            _ => true,
        });
        self.carry_out(out)
    }

    pub(super) fn send_control(&mut self, node: Option<NodeId>, to: &PeerAddress, body: &[u8]) {
        // A member that accepts no connections must not announce itself or be elected.
        if self.own.addresses.peers.port() == 0 {
            return;
        }
        self.network.send(CONTROL_CHANNEL, node, to, body);
        if node.is_some_and(|node| !self.network.is_linked(node)) {
            // A standalone node at that address may be the member with an empty disk. The message
            // makes it rejoin; any other node discards it.
            self.network.deliver(CONTROL_CHANNEL, None, to, body);
        }
    }

    pub(super) fn send_gossip(&mut self, node: NodeId, body: &[u8]) {
        let member = self.control.state().members.get(&node);
        if let Some(member) = member.filter(|_| self.own.addresses.peers.port() != 0) {
            self.network.send(GOSSIP_CHANNEL, Some(node), &member.addresses.peers, body);
        }
    }

    pub(super) fn set_members(&mut self, state: &ControlState) {
        self.network.set_members(state.members.values().map(|it| (it.node, introduction(it))));
    }

    /// Fails, which ends the process, if another process holds this node's membership.
    fn check_identity(&mut self) -> io::Result<()> {
        let cause = match self.network.take_rejection() {
            Some(Rejection::Superseded(address)) => {
                format!("the cluster has admitted a later start of this node at {address}")
            }
            // If this start is committed, the other process is the one that will be stopped.
            Some(Rejection::Duplicate(address)) if !self.control.is_start_agreed() => {
                format!("a node with this id is already running at {address}")
            }
            _ => return Ok(()),
        };
        Err(io::Error::other(format!(
            "{cause}. Was the data directory copied? Start additional nodes with an empty directory"
        )))
    }

    fn found_cluster(&mut self) -> io::Result<()> {
        let start = start::control_start(&self.node, self.own.clone());
        // This node has not led since it started, so it needs an epoch that it has never used.
        let start = ControlStart { epoch: start.epoch.next(), ..start };
        tracing::info!("founding cluster {}: all --join nodes are new", start.cluster);
        let mut out = Vec::new();
        self.control.found(uptime_ms(), &start, &mut out).map_err(io::Error::other)?;
        self.carry_out(out)
    }
}
