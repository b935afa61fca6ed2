//! Routes messages between the network and the control, gossip and bootstrap state machines.

use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_cluster::control::{Action, ControlStart};
use trefoil_cluster::state::{ControlState, PeerAddress};
use trefoil_replica::control::discovery::Discovery;
use trefoil_replica::control::network::{ControlNetwork, Received, Rejection};
use trefoil_replica::repair::rejoin;

use super::users::USERS_CHANNEL;
use super::{ControlDriver, ControlError, setup};

/// Carries the messages of `trefoil_cluster`: Raft, leases, joins and the members' reports.
const CONTROL_CHANNEL: u8 = 1;
/// Carries the messages of `trefoil_gossip`.
const GOSSIP_CHANNEL: u8 = 2;

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn on_message(&mut self, message: &Received) -> Result<(), ControlError> {
        let Received { node, is_outdated, address, channel, body } = message;
        match *channel {
            CONTROL_CHANNEL if *is_outdated && self.may_be_joined() => {
                self.on_outdated_message(message)?;
            }
            _ if *is_outdated => {}
            CONTROL_CHANNEL if self.may_be_joined() => {
                let mut out = Vec::new();
                self.control.on_datagram(self.now_ms, address, body, &mut out);
                self.execute(out)?;
            }
            CONTROL_CHANNEL if self.node.replica.replication.is_leading() => {
                let mut out = Vec::new();
                self.control.on_datagram_with_followers(body, &mut out);
                self.execute(out)?;
            }
            GOSSIP_CHANNEL => self.on_gossip_message(*node, body),
            USERS_CHANNEL => self.on_users_message(message),
            rejoin::CHANNEL => self.on_rejoin_message(message),
            Discovery::CHANNEL => self.discovery.on_message(&mut self.network, message),
            _ => {}
        }
        Ok(())
    }

    fn on_outdated_message(&mut self, message: &Received) -> Result<(), ControlError> {
        let mut out = Vec::new();
        self.control.on_outdated_datagram(self.now_ms, &message.address, &message.body, &mut out);
        out.retain(|action| match action {
            Action::Send { node, datagram, .. } if *node == Some(message.node) => {
                self.network.reply(message, datagram);
                false
            }
            _ => true,
        });
        self.execute(out)
    }

    /// A node in a REPLICAOF group has no cluster that others could join.
    fn may_be_joined(&self) -> bool {
        let node = &self.node;
        let led = || node.replica.control_plane.proposals.standing().led;
        node.topology().is_managed()
            || (led().is_some_and(|epoch| epoch <= self.committed_epoch())
                && node.replica.replication.members().is_empty())
    }

    /// Fails if another process holds this node's membership.
    pub(super) fn on_rejection(&self, rejection: Rejection) -> Result<(), ControlError> {
        match rejection {
            Rejection::Superseded(address) => Err(ControlError::Superseded(address)),
            // If this start is committed, the other process is the one that will be stopped.
            Rejection::Duplicate(_) if self.control.is_start_agreed() => Ok(()),
            Rejection::Duplicate(address) => Err(ControlError::Duplicate(address)),
        }
    }

    /// Founds the cluster, once bootstrap has chosen this node.
    pub(super) fn step_discovery(&mut self) -> Result<(), ControlError> {
        let replica = &self.node.replica;
        if replica.awaits_first_polls() || !self.discovery.step(self.now_ms, &mut self.network) {
            return Ok(());
        }
        let nodes = self.discovery.seed_nodes(&self.network);
        let level = Discovery::founding_level(self.own.node, &nodes, &self.network);
        if !self.node.topology().merges() {
            replica.set_founding_level(level)?;
        } else if level < FeatureLevel::CURRENT && nodes.len() > 1 {
            replica.feature_level.on_older_seed();
        } else {
            // A new region shares its level with the other regions, which may be older.
            replica.found_feature_level()?;
        }
        let start = setup::founding_state(&self.node, self.own.clone());
        // This node has not led since it started, so it needs an epoch that it has never used.
        let start = ControlStart { epoch: start.epoch.next(), ..start };
        tracing::info!("founding cluster {}: all --join nodes are new", start.cluster);
        let mut out = Vec::new();
        // Founding drops all pending requests.
        self.record_request = None;
        self.control.found(self.now_ms, &start, &mut out).map_err(ControlError::Start)?;
        self.execute(out)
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
        self.network.set_members(state.members.values().map(|it| (it.node, it.into())).collect());
    }
}
