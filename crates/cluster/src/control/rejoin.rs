//! Split-brain protection for a node that lost its disk and was restarted without `--join`.
//!
//! Such a node founds a new cluster of one, while the old members keep sending to its address. It
//! answers them with the age of its data directory. A member then orders it to rejoin, unless the
//! directory is older than the lost member's last start: that is an unrelated node on a reused
//! address, and its data is left alone. A node with live membership never rejoins this way, because
//! only the member table can assign it to a region.

use trefoil_clock::{ClusterId, NodeId};

use super::{Action, Control, Event};
use crate::message::Message;
use crate::state::PeerAddress;

impl Control {
    /// Whether this node is a cluster of one that is not joining another, and is free to.
    fn is_alone(&self) -> bool {
        self.raft.config().members().eq([self.own.node])
            && !self.state.is_managed()
            && self.options.region.is_none_or(|region| region.member_table.is_none())
    }

    /// A member of another cluster has sent a message that is only sent to members.
    pub(super) fn on_foreign_member(&self, from: &PeerAddress, out: &mut Vec<Action>) {
        if self.is_alone() {
            let (address, created_ms) = (self.own.addresses.peers.clone(), self.options.created_ms);
            self.send_to(from, Message::Alone { address, created_ms }, out);
        }
    }

    /// A lone node answers at what this cluster takes for a member's address. `addresses` are the
    /// one that it sent from and the one that it announces.
    pub(super) fn on_alone(
        &self,
        node: NodeId,
        addresses: [&PeerAddress; 2],
        created_ms: u64,
        out: &mut Vec<Action>,
    ) {
        // A generation is at least the Unix time in milliseconds of that start.
        let is_unrelated = self.state.members.values().any(|member| {
            member.node != node
                && addresses.contains(&&member.addresses.peers)
                && member.generation > created_ms
        });
        if !is_unrelated && created_ms > 0 {
            self.reply(node, addresses[0], Message::Rejoin(node), out);
        }
    }

    /// A member of `cluster` orders `node` to give up its cluster of one.
    pub(super) fn on_rejoin(
        &mut self,
        now_ms: u64,
        node: NodeId,
        cluster: ClusterId,
        member: &PeerAddress,
        out: &mut Vec<Action>,
    ) {
        if node == self.own.node && self.is_alone() {
            out.push(Action::Event(Event::Rejoining { cluster, member: member.clone() }));
            self.join(now_ms, vec![member.clone()], out);
        }
    }
}
