//! Registers this process with a cluster, either as a new member or as a restarted one.
//!
//! The node repeats its join request until its member record is committed. Members other than the
//! Raft leader answer with a redirect. Until the record is committed, the process requests no lease
//! and no election counts its reports (ADR 18).

use trefoil_clock::{ClusterId, NodeId};

use super::{Action, Control, Event};
use crate::message::{Admission, Join, JoinRefused, Message};
use crate::raft::Index;
use crate::state::{NodeName, PeerAddress};

/// The delay before following a redirect.
const REDIRECT_MS: u64 = 20;
/// A refused node retries this many times more slowly.
const REFUSED_TIMES: u64 = 10;

/// The state of this node's join requests.
#[derive(Debug)]
pub(super) struct Registration {
    /// The addresses to ask for admission; `None` once this node belongs to a cluster.
    seeds: Option<Vec<PeerAddress>>,
    /// The Raft leader's address from the latest redirect.
    redirect: Option<PeerAddress>,
    next_ms: u64,
    /// The latest refusal, so that each reason is reported once.
    refused: Option<JoinRefused>,
    /// This node's configured name, which it claims when it joins.
    name: Option<NodeName>,
    /// The damaged member that this node replaces when it joins.
    predecessor: Option<NodeId>,
    /// Whether [`Action::Removed`] has been issued.
    is_removed: bool,
}

impl Registration {
    pub(super) fn new(now_ms: u64) -> Registration {
        Registration {
            seeds: None,
            redirect: None,
            next_ms: now_ms,
            refused: None,
            name: None,
            predecessor: None,
            is_removed: false,
        }
    }

    pub(super) fn join(&mut self, now_ms: u64, seeds: Vec<PeerAddress>) {
        let (name, predecessor) = (self.name.take(), self.predecessor);
        *self = Registration { seeds: Some(seeds), name, predecessor, ..Registration::new(now_ms) };
    }

    pub(super) fn is_joining(&self) -> bool {
        self.seeds.is_some()
    }
}

impl Control {
    /// Takes this node's name. Call it before [`Control::join`].
    pub fn set_name(&mut self, name: Option<NodeName>) {
        self.registration.name = name.filter(|it| it.is_configured);
    }

    /// Takes the member that this node replaces. Call it before [`Control::join`].
    pub fn set_predecessor(&mut self, node: Option<NodeId>) {
        self.registration.predecessor = node;
    }

    /// Whether this node belongs to no cluster and is asking to be admitted to one.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.registration.is_joining()
    }

    /// Whether this process's member record, with its generation and addresses, is committed.
    #[must_use]
    pub fn is_start_agreed(&self) -> bool {
        self.state.members.get(&self.own.node) == Some(&self.own)
    }

    /// Why the cluster does not admit this process, if it has said so.
    #[must_use]
    pub fn refusal(&self) -> Option<JoinRefused> {
        self.registration_ms().and(self.registration.refused)
    }

    /// When the next join request is due, if one is needed.
    pub(super) fn registration_ms(&self) -> Option<u64> {
        let needed = self.registration.is_joining() || !self.is_start_agreed();
        needed.then_some(self.registration.next_ms)
    }

    pub(super) fn register(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.registration_ms().is_none_or(|at_ms| at_ms > now_ms) {
            return;
        }
        self.registration.next_ms = now_ms.saturating_add(self.options.ask_ms);
        let joins = self.registration.is_joining();
        let admission = if joins { self.new_admission() } else { Admission::Known };
        let shard = self.options.wanted_shard;
        let join = Join { member: self.own.clone(), admission, shard };
        let message = match self.registration.predecessor.filter(|_| joins) {
            Some(predecessor) => Message::JoinReplacing(join, predecessor),
            None => Message::Join(join),
        };
        let redirect = self.registration.redirect.take().map(|address| vec![address]);
        if let Some(addresses) = redirect.as_ref().or(self.registration.seeds.as_ref()) {
            for address in addresses {
                if let Some(limit) = self.memory.limit.filter(|_| joins) {
                    self.send_to(address, Message::Limit(limit), out);
                }
                if let Some(name) = self.registration.name.clone().filter(|_| joins) {
                    self.send_to(address, Message::Name(name), out);
                }
                self.send_to(address, message.clone(), out);
            }
        } else if let Some(leader) = self.raft.leader() {
            self.send(leader, message, out);
        } else {
            let own = self.own.node;
            let others = self.raft.config().voters.iter().copied().filter(|&node| node != own);
            for node in others.collect::<Vec<NodeId>>() {
                self.send(node, message.clone(), out);
            }
        }
    }

    fn new_admission(&self) -> Admission {
        self.options.region.map_or(Admission::New, Admission::NewInRegion)
    }

    /// Handles a join request. `address` is `None` for this node's own.
    pub(super) fn on_join(
        &mut self,
        now_ms: u64,
        from: NodeId,
        address: Option<&PeerAddress>,
        join: Join,
        out: &mut Vec<Action>,
    ) {
        // A witness holds no data and needs no topology flags.
        let both_hold_data = self.own.kind.has_data() && join.member.kind.has_data();
        let fits = [Admission::Known, self.new_admission()].contains(&join.admission);
        if let Some(to) = address.filter(|_| both_hold_data && !fits) {
            return self.reply(from, to, Message::JoinRefused(JoinRefused::OtherRegion), out);
        }
        if self.controller.is_some() {
            if let Some(address) = address {
                self.address_book.note_joining(from, address);
            }
            // A lone node sends no reports.
            let (own, memory) = (self.own.node, self.memory);
            self.with_controller(now_ms, |controller, input, decisions| {
                controller.on_memory(own, memory, now_ms);
                controller.on_join(from, join, input, decisions);
            });
            return;
        }
        let leader = self.raft.leader().filter(|&leader| leader != self.own.node);
        if let Some(to) = address
            && let Some(there) = leader.and_then(|leader| self.address(leader))
        {
            self.reply(from, to, Message::Redirect(there), out);
        }
    }

    /// Follows a redirect to the Raft leader.
    pub(super) fn on_redirect(&mut self, now_ms: u64, there: PeerAddress) {
        if self.registration_ms().is_some() {
            self.registration.redirect = Some(there);
            self.registration.next_ms = now_ms.saturating_add(REDIRECT_MS);
        }
    }

    /// Handles this node's admission to `cluster`.
    pub(super) fn on_joined(&mut self, cluster: ClusterId, out: &mut Vec<Action>) {
        if self.registration.seeds.take().is_some() {
            self.reset_state(cluster);
            out.push(Action::Admitted { cluster });
        }
    }

    /// Handles the news that the committed state at `index` lacks this node. That is final if the
    /// index is not before the end of this node's log, which covers its admission.
    pub(super) fn on_removed(&mut self, index: Index, out: &mut Vec<Action>) {
        let is_final = index >= self.synced && !self.is_joining() && !self.is_start_agreed();
        if is_final && !std::mem::replace(&mut self.registration.is_removed, true) {
            out.push(Action::Removed);
        }
    }

    pub(super) fn on_join_refused(&mut self, now_ms: u64, why: JoinRefused, out: &mut Vec<Action>) {
        // The refusal may answer a delayed request, which was sent before this node had that index.
        let is_late = matches!(why, JoinRefused::OldCopy(known) if known <= self.synced);
        if is_late || self.registration_ms().is_none() {
            return;
        }
        let rarely_ms = self.options.ask_ms.saturating_mul(REFUSED_TIMES);
        self.registration.next_ms = now_ms.saturating_add(rarely_ms);
        if self.registration.refused.replace(why) != Some(why) {
            out.push(Action::Event(Event::JoinRefused(why)));
        }
    }
}
