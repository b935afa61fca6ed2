//! Validates incoming datagrams and dispatches them, and wraps outgoing messages.
//!
//! A Raft, lease or election message is handled only if it comes from the same cluster and
//! incarnation, is addressed to this node, and its sender has not been restored from an old copy.
//! Joins and split-brain protection are the only exchanges between clusters.

use trefoil_clock::NodeId;

use super::{Action, Control, Event, OldCopy};
use crate::message::{Datagram, JoinRefused, Message};
use crate::state::PeerAddress;

impl Control {
    /// Handles a datagram from a node that is too old for the feature level. That node takes no
    /// part in the cluster, but split-brain protection still applies: it can be fenced or told that
    /// it was removed, and either node can turn out to be a member with an empty disk.
    pub fn on_outdated_datagram(
        &mut self,
        now_ms: u64,
        address: &PeerAddress,
        bytes: &[u8],
        out: &mut Vec<Action>,
    ) {
        let Some(datagram) = Datagram::decode(bytes).ok().filter(|_| !self.halted) else { return };
        let is_ours = datagram.cluster == self.state.cluster;
        let incarnations = datagram.incarnation.zip(self.incarnation());
        let is_protection = match datagram.message {
            _ if is_ours && incarnations.is_some_and(|(theirs, ours)| theirs != ours) => true,
            Message::Join(_) => {
                let is_removed = is_ours && !self.state.members.contains_key(&datagram.from);
                if is_removed && self.controller.is_some() {
                    let refusal = Message::JoinRefused(JoinRefused::Removed);
                    self.reply(datagram.from, address, refusal, out);
                }
                false
            }
            Message::Joined | Message::Redirect(_) | Message::JoinRefused(_) => false,
            _ => !is_ours,
        };
        if is_protection {
            self.receive(now_ms, address, bytes, out);
        }
    }

    pub(super) fn receive(
        &mut self,
        now_ms: u64,
        address: &PeerAddress,
        bytes: &[u8],
        out: &mut Vec<Action>,
    ) {
        // A datagram that cannot be decoded comes from another release or another program.
        let datagram = Datagram::decode(bytes).ok().filter(|it| it.from != self.own.node);
        let Some(Datagram { cluster, incarnation, from, to, synced, message }) = datagram else {
            return;
        };
        let is_ours = cluster == self.state.cluster;
        if let Some((theirs, ours)) = incarnation.zip(self.incarnation()).filter(|_| is_ours) {
            // A node of a lost shard may still be a voter, until it has been removed. It cannot
            // fence this cluster by being recovered.
            let state = &self.state;
            if state.lost_shards.fenced.contains(&from) && !state.members.contains_key(&from) {
                if theirs.count <= ours.count {
                    self.reply(from, address, Message::Fenced, out);
                }
                return;
            } else if theirs != ours {
                return self.on_other_incarnation(from, address, theirs, out);
            } else if message == Message::Fenced && to == Some(self.own.node) {
                return self.halt(Event::Fenced { by: address.clone() }, out);
            }
        }
        let lost = self.synced_indexes.regressed_from(from, synced);
        let is_for_this_member = is_ours && to == Some(self.own.node);
        match message {
            // Only the Raft leader refuses an old copy, because another node's state may be stale.
            // The others redirect it, since it may not know the leader.
            Message::Join(_) if let Some(had) = lost.filter(|_| self.controller.is_some()) => {
                self.send_to(address, Message::JoinRefused(JoinRefused::OldCopy(had)), out);
            }
            // The senders of the following messages may belong to another cluster.
            Message::Join(join) => self.on_join(now_ms, from, Some(address), join, out),
            Message::JoinReplacing(join, former) => {
                self.controller.iter_mut().for_each(|it| it.on_predecessor(from, former));
                self.on_join(now_ms, from, Some(address), join, out);
            }
            Message::Limit(max) => self.controller.iter_mut().for_each(|it| it.on_limit(from, max)),
            Message::Name(name) if let Some(it) = &mut self.controller => it.on_name(from, name),
            Message::Removed(index) if is_for_this_member => self.on_removed(index, out),
            Message::Checkpoint(it) if is_for_this_member => self.on_checkpoint(&it, out),
            Message::Name(_) | Message::Removed(_) | Message::Checkpoint(_) => {}
            Message::Joined | Message::JoinRefused(_)
                if to.is_some_and(|to| to != self.own.node) => {}
            Message::Joined => self.on_joined(cluster, out),
            Message::Redirect(there) => self.on_redirect(now_ms, there),
            Message::JoinRefused(why) => self.on_join_refused(now_ms, why, out),
            Message::Alone { address: announced, created_ms } => {
                self.on_alone(from, [address, &announced], created_ms, out);
            }
            Message::Rejoin(node) => self.on_rejoin(now_ms, node, cluster, address, out),
            _ if cluster != self.state.cluster => self.on_foreign_member(address, out),
            _ if to.is_some_and(|to| to != self.own.node) || self.registration.is_joining() => {}
            // A restored node's votes and reports may contradict its earlier ones.
            message if lost.is_none() => {
                self.synced_indexes.on_current(from);
                self.address_book.note_sender(from, address);
                self.on_message(now_ms, from, message, out);
            }
            _ if self.synced_indexes.on_regressed(now_ms, from) => {
                self.on_copy_seen(now_ms, OldCopy::Other(from), out);
            }
            _ => {}
        }
    }

    /// Dispatches a validated message from this cluster, or one that this node sent to itself.
    pub(super) fn on_message(
        &mut self,
        now_ms: u64,
        from: NodeId,
        message: Message,
        out: &mut Vec<Action>,
    ) {
        match message {
            Message::Raft { message, known_synced } => {
                self.on_raft_message(now_ms, from, message, known_synced, out);
            }
            Message::Renew(renew) => self.on_renew(now_ms, from, &renew, out),
            Message::Renewed(renewed) => self.on_renewed(now_ms, from, &renewed),
            Message::StaysLearner { generation } => {
                self.is_vote_decided |= generation == self.own.generation;
            }
            Message::Handover(order) => self.on_handover(now_ms, from, order, out),
            Message::Answer { id, result } => self.on_answer(now_ms, id, result, out),
            Message::Join(join) => self.on_join(now_ms, from, None, join, out),
            Message::Joined
            | Message::Redirect(_)
            | Message::JoinRefused(_)
            | Message::Alone { .. }
            | Message::Fenced
            | Message::JoinReplacing(..)
            | Message::Limit(_)
            | Message::Name(_)
            | Message::Removed(_)
            | Message::Checkpoint(_)
            | Message::Rejoin(_) => {}
            Message::Silence(_)
            | Message::Silences(_)
            | Message::Report(_)
            | Message::Memory(_)
            | Message::UnreadChanges
            | Message::LinkSilent
            | Message::Resign(_)
            | Message::HandoverFailed(_)
            | Message::Ask { .. } => self.on_message_to_leader(now_ms, from, message),
        }
    }

    /// Passes a member's message to the controller. Only the Raft leader has one.
    fn on_message_to_leader(&mut self, now_ms: u64, from: NodeId, message: Message) {
        if !self.state.members.contains_key(&from) {
            return;
        }
        self.with_controller(now_ms, |controller, input, decisions| match message {
            Message::Silence(silence) => controller.on_silence(from, silence, input),
            Message::Silences(silences) => {
                silences.into_iter().for_each(|it| controller.on_silence(from, it, input));
            }
            Message::Report(report) => controller.on_report(from, report, input, decisions),
            Message::Memory(memory) => controller.on_memory(from, memory, now_ms),
            Message::UnreadChanges => controller.on_unread_changes(from, input),
            Message::LinkSilent => controller.on_link_silent(from, input),
            Message::Resign(resign) => controller.on_resign(from, resign, input),
            Message::HandoverFailed(kept) => controller.on_handover_failed(from, kept, input),
            Message::Ask { id, epoch, request } if id.node == from => {
                controller.on_ask(id, epoch, request, input, decisions);
            }
            _ => {}
        });
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message, out: &mut Vec<Action>) {
        if to == self.own.node {
            self.inbox.push_back(message);
        } else if let Some(address) = self.address(to) {
            out.push(self.envelope(Some(to), address, message));
        }
    }

    /// Sends to whichever node is at an address.
    pub(super) fn send_to(&self, to: &PeerAddress, message: Message, out: &mut Vec<Action>) {
        out.push(self.envelope(None, to.clone(), message));
    }

    /// Replies to a node that need not be a member.
    pub(super) fn reply(
        &self,
        node: NodeId,
        to: &PeerAddress,
        message: Message,
        out: &mut Vec<Action>,
    ) {
        out.push(self.envelope(Some(node), to.clone(), message));
    }

    fn envelope(&self, node: Option<NodeId>, to: PeerAddress, message: Message) -> Action {
        let (cluster, from) = (self.state.cluster, self.own.node);
        let datagram = Datagram {
            cluster,
            incarnation: self.incarnation(),
            from,
            to: node,
            synced: self.synced,
            message,
        }
        .encode();
        Action::Send { to, node, datagram }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use trefoil_clock::{ClusterId, Epoch};

    use super::*;
    use crate::control::{ControlOptions, ControlStart};
    use crate::state::{
        Addresses, FIRST_SHARD, Incarnation, KeyspacePolicy, Location, Member, MemberKind,
    };

    /// A cluster of one.
    pub(in crate::control) fn founder(node: u128, cluster: u128) -> Control {
        let peers = PeerAddress::from(([127, 0, 0, 1], node as u16));
        let addresses =
            Addresses { peers, client_host: "h".into(), client_port: 1, client_tls_port: 0 };
        let (kind, location) = (MemberKind::Data, Location::default());
        let start = ControlStart {
            own: Member { node: NodeId(node), generation: 1, kind, addresses, location },
            raft: None,
            cluster: ClusterId(cluster),
            shard: FIRST_SHARD,
            epoch: Epoch(1),
            policy: KeyspacePolicy::alone(),
        };
        Control::new(ControlOptions::default(), start, 0, &mut Vec::new()).expect("a new cluster")
    }

    /// The replies of `receiver` to a message from a node that is too old.
    fn replies(receiver: &mut Control, sender: &Control, message: Message) -> Vec<Message> {
        let (address, mut sent, mut out) = (&sender.own.addresses.peers, Vec::new(), Vec::new());
        sender.send_to(address, message, &mut sent);
        let [Action::Send { datagram, .. }] = &sent[..] else { panic!("one datagram") };
        receiver.on_outdated_datagram(1, address, datagram, &mut out);
        let reply = |action: &Action| match action {
            Action::Send { datagram, .. } => Datagram::decode(datagram).expect("valid").message,
            other => panic!("an outdated node caused {other:?}"),
        };
        out.iter().map(reply).collect()
    }

    #[test]
    fn a_halted_node_does_not_blame_its_disk() {
        let (mut control, mut out) = (founder(1, 7), Vec::new());
        control.on_timeout(1, &mut out);
        assert_ne!(control.unsynced_ms(5_000), 0, "its vote is being synced");
        control.halt(Event::OldCopy(OldCopy::Own), &mut out);
        assert_eq!(control.unsynced_ms(5_000), 0);
    }

    #[test]
    fn independent_recoveries_do_not_fence_each_other() {
        let (mut first, mut second) = (founder(1, 7), founder(2, 7));
        first.state.incarnation = Incarnation { count: 1, at_ms: 1 };
        second.state.incarnation = Incarnation { count: 1, at_ms: 2 };
        assert_eq!(replies(&mut first, &second, Message::Fenced), []);
        assert!(!first.halted);
    }

    #[test]
    fn an_outdated_node_is_not_admitted_but_is_fenced_after_a_recovery() {
        let (mut new, old, stranger) = (founder(1, 7), founder(2, 7), founder(3, 8));
        let (member, admission) = (stranger.own.clone(), crate::message::Admission::New);
        let join = Message::Join(crate::message::Join { member, admission, shard: None });
        assert_eq!(replies(&mut new, &stranger, join), []);
        let any = || Message::StaysLearner { generation: 1 };
        assert!(matches!(replies(&mut new, &stranger, any())[..], [Message::Alone { .. }]));
        assert_eq!(replies(&mut new, &old, any()), []);
        new.state.incarnation.count += 1;
        assert_eq!(replies(&mut new, &old, any()), [Message::Fenced]);
    }
}
