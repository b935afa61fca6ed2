//! The established connections of a network, and the process at the other end of each.
//!
//! Invariant: messages are exchanged with at most one process per node id. A second process, such
//! as one started from a copied data directory, is rejected if the first still answers a ping.
//! The first is rejected once the cluster has committed a later start of that node.
//!
//! A voter has a link to nearly every member, so the work for one message does not visit all links.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof};

use mio::{Registry, Token};
use serde::{Deserialize, Serialize};
use trefoil_clock::{FeatureLevel, NodeId, SortedMap};
use trefoil_cluster::state::{MEMBERS_MAX, PeerAddress};
use trefoil_replica::control::network::{Introduction, Members, Received, Rejection};
use trefoil_wire::peer::Peer;

use super::framed::Framed;
use super::{Connector, PeerStream, sightings};

/// The channel of [`LinkMessage`]. Users of the network choose any other number, and ignore the
/// channels that they do not know.
const LINK_CHANNEL: u8 = 0;
/// Lower tokens are left to the owner of the poll.
const FIRST_TOKEN: usize = 16;
const LINKS_MAX: usize = 3 * MEMBERS_MAX;
/// A process that does not answer a ping within this time yields to a new one with its node id.
const PING_TIMEOUT_MS: u64 = 2_000;
/// A link that has received nothing for this long is closed.
const IDLE_TIMEOUT_MS: u64 = 60_000;
/// A link that makes no progress after a message is pinged after the first time, and closed after
/// the second. TCP does not notice a relay that acknowledges bytes and drops them.
const QUIET_MS: u64 = 2_000;
const SILENT_MS: u64 = 5_000;
/// The most that one sweep adds to that time, so that a stall of this thread closes no link.
const SWEEP_MS_MAX: u64 = 500;
/// How long a rejected process has to read the rejection.
const LINGER_MS: u64 = 2_000;
/// The shortest interval between two visits of all links, or of all dialed addresses.
pub(super) const SWEEP_MS: u64 = 20;

#[derive(Serialize, Deserialize)]
enum LinkMessage {
    /// Always the first message. The number is random, and distinguishes processes that have the
    /// same node id.
    Introduce(Introduction, u64),
    Ping,
    Pong,
    Reject(Rejection),
    /// The new IP addresses of nodes that announce a host name. Sent when a link becomes active.
    Moves(sightings::News),
}

struct Link {
    framed: Framed,
    node: NodeId,
    peer: Peer,
    is_refusal_logged: bool,
    /// Set if this node dialed an address that the cluster has recorded for a member.
    member_address: Option<PeerAddress>,
    process: Option<(Introduction, u64)>,
    state: State,
    close_at_ms: u64,
    pong_at_ms: Option<u64>,
    /// The time since the first message after which the link has made no progress.
    unanswered_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    AwaitingIntroduction,
    /// Another process with this node id was pinged at this time.
    Contested(u64),
    Active,
    Rejected,
}

pub(super) struct Links {
    connector: Connector,
    registry: Registry,
    own: Introduction,
    process: u64,
    /// Tokens are never reused, so they order the links by age.
    links: BTreeMap<Token, Link>,
    next_token: usize,
    /// The tokens of `links`, ordered by the node at the other end.
    by_node: BTreeSet<(NodeId, Token)>,
    /// The links that the next exchange must visit. It includes all that are readable or contested.
    pending: BTreeSet<Token>,
    /// When an exchange next visits all links.
    sweep_at_ms: u64,
    swept_ms: u64,
    members: Members,
    /// The latest rejection of this process.
    pub(super) rejection: Option<Rejection>,
    /// The nodes that have closed an active link.
    pub(super) closed_by: Vec<NodeId>,
}

impl Links {
    pub(super) fn new(connector: Connector, registry: Registry, own: Introduction) -> Links {
        Links {
            connector,
            registry,
            own,
            process: rand::random(),
            links: BTreeMap::new(),
            next_token: FIRST_TOKEN,
            by_node: BTreeSet::new(),
            pending: BTreeSet::new(),
            sweep_at_ms: 0,
            swept_ms: 0,
            members: SortedMap::new(),
            rejection: None,
            closed_by: Vec::new(),
        }
    }

    /// Adds a connection, or closes it if there is no room.
    pub(super) fn add(
        &mut self,
        now_ms: u64,
        stream: PeerStream,
        dialed: Option<&PeerAddress>,
    ) -> Option<Token> {
        if self.links.len() >= LINKS_MAX {
            return None;
        }
        let token = Token(self.next_token);
        self.next_token += 1;
        let is_recorded = |it: &&PeerAddress| self.members.values().any(|at| at.address == **it);
        let link = Link {
            node: stream.peer.node,
            peer: stream.peer,
            is_refusal_logged: false,
            framed: Framed::new(stream, &self.registry, token).ok()?,
            member_address: dialed.filter(is_recorded).cloned(),
            process: None,
            state: State::AwaitingIntroduction,
            close_at_ms: now_ms + IDLE_TIMEOUT_MS,
            pong_at_ms: None,
            unanswered_ms: None,
        };
        self.by_node.insert((link.node, token));
        self.pending.insert(token);
        self.links.insert(token, link);
        self.send_link_message(token, &LinkMessage::Introduce(self.own.clone(), self.process));
        Some(token)
    }

    fn remove(&mut self, token: Token) {
        if let Some(link) = self.links.remove(&token) {
            self.by_node.remove(&(link.node, token));
        }
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    /// Takes the committed members. The next exchange rejects the processes that they supersede.
    pub(super) fn set_members(&mut self, members: Members) {
        (self.members, self.sweep_at_ms) = (members, 0);
    }

    pub(super) fn contains(&self, token: Token) -> bool {
        self.links.contains_key(&token)
    }

    /// Whether the other end is too old for the feature level, which can rise at any time.
    pub(super) fn is_outdated(&self, token: Token) -> bool {
        self.links.get(&token).is_some_and(|link| self.connector.refusal(&link.peer).is_some())
    }

    /// The protocol version that the handshake has chosen.
    pub(super) fn level_of(&self, token: Token) -> Option<FeatureLevel> {
        self.links.get(&token).map(|link| FeatureLevel(link.peer.version))
    }

    /// The node at the other end, if the link is active.
    pub(super) fn node_of(&self, token: Token) -> Option<NodeId> {
        self.links.get(&token).filter(|link| link.state == State::Active).map(|link| link.node)
    }

    /// The newest active link to a node.
    pub(super) fn to_node(&self, node: NodeId) -> Option<Token> {
        self.active_to(node).next_back()
    }

    /// The active links to a node, oldest first.
    fn active_to(&self, node: NodeId) -> impl DoubleEndedIterator<Item = Token> {
        let all = self.by_node.range((node, Token(0))..=(node, Token(usize::MAX)));
        all.map(|(_, token)| *token).filter(|token| self.node_of(*token).is_some())
    }

    /// The newest active link to a process that announces an address.
    pub(super) fn to_announced(&self, address: &PeerAddress) -> Option<Token> {
        self.active().rfind(|(_, link)| link.announced() == Some(address)).map(|(&token, _)| token)
    }

    fn active(&self) -> impl DoubleEndedIterator<Item = (&Token, &Link)> {
        self.links.iter().filter(|(_, link)| link.state == State::Active)
    }

    pub(super) fn on_event(&mut self, token: Token) {
        if let Some(link) = self.links.get_mut(&token) {
            link.framed.is_readable = true;
            self.pending.insert(token);
        }
    }

    pub(super) fn has_unread(&self) -> bool {
        self.pending.iter().filter_map(|it| self.links.get(it)).any(|link| link.framed.is_readable)
    }

    pub(super) fn send(&mut self, token: Token, channel: u8, body: &[u8]) {
        if let Some(link) = self.links.get_mut(&token) {
            link.framed.send(channel, body);
            // A pong needs no answer. Otherwise two idle ends would ping each other for ever.
            if channel != LINK_CHANNEL {
                link.unanswered_ms.get_or_insert(0);
            }
            self.pending.extend(link.framed.is_readable.then_some(token));
        }
    }

    fn send_link_message(&mut self, token: Token, message: &LinkMessage) {
        let body = postcard::to_vec(message).expect("a link message is plain data");
        self.send(token, LINK_CHANNEL, &body);
    }

    /// Moves bytes on the links that are ready, and returns the messages from active ones.
    pub(super) fn exchange(&mut self, now_ms: u64) -> Vec<Received> {
        let mut received = Vec::new();
        if now_ms >= self.sweep_at_ms {
            self.sweep_at_ms = now_ms + SWEEP_MS;
            self.check_silence(now_ms);
            self.pending = self.links.keys().copied().collect();
        }
        for token in std::mem::take(&mut self.pending) {
            self.check_identity(now_ms, token);
            let Some(link) = self.links.get_mut(&token) else { continue };
            let (node, mut messages) = (link.node, Vec::new());
            let result = link.framed.exchange(&mut messages);
            if std::mem::take(&mut link.framed.has_progressed) {
                link.unanswered_ms = None;
            }
            for (channel, body) in messages {
                received.extend(self.on_message(now_ms, token, channel, body));
            }
            if let Err(error) = result {
                if error.kind() == InvalidData {
                    tracing::warn!("dropped the control link to node {node}: {error}");
                }
                let is_closed =
                    [UnexpectedEof, ConnectionReset, BrokenPipe].contains(&error.kind());
                self.closed_by.extend(self.node_of(token).filter(|_| is_closed));
                self.remove(token);
            }
            let Some(link) = self.links.get(&token) else { continue };
            if now_ms >= link.close_at_ms {
                self.remove(token);
            } else if link.framed.is_readable || matches!(link.state, State::Contested(_)) {
                self.pending.insert(token);
            }
        }
        received
    }

    /// Pings the links that have gone quiet, and closes those that stay silent.
    fn check_silence(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.swept_ms).min(SWEEP_MS_MAX);
        self.swept_ms = now_ms;
        let mut quiet = Vec::new();
        for (token, link) in &mut self.links {
            let Some(before_ms) = link.unanswered_ms else { continue };
            let ms = before_ms + elapsed_ms;
            link.unanswered_ms = Some(ms);
            if ms >= SILENT_MS {
                link.close_at_ms = now_ms;
            } else if before_ms < QUIET_MS && ms >= QUIET_MS {
                quiet.push(*token);
            }
        }
        for token in quiet {
            self.send_link_message(token, &LinkMessage::Ping);
        }
    }

    fn on_message(
        &mut self,
        now_ms: u64,
        token: Token,
        channel: u8,
        body: Vec<u8>,
    ) -> Option<Received> {
        let link = self.links.get_mut(&token).filter(|link| link.state != State::Rejected)?;
        link.close_at_ms = now_ms + IDLE_TIMEOUT_MS;
        if channel != LINK_CHANNEL {
            let address = link.member_address.as_ref().or(link.announced())?.clone();
            let refusal = self.connector.refusal(&link.peer);
            if let Some(reason) = &refusal
                && !std::mem::replace(&mut link.is_refusal_logged, true)
            {
                tracing::warn!("peer {address} rejected: {reason}");
            }
            let is_outdated = refusal.is_some();
            let message = Received { node: link.node, is_outdated, address, channel, body };
            return (link.state == State::Active).then_some(message);
        }
        match postcard::from_bytes(&body).ok()? {
            LinkMessage::Introduce(introduction, process) => {
                link.process = Some((introduction, process));
                link.state = State::Contested(now_ms);
                for rival in self.rivals(token) {
                    self.send_link_message(rival, &LinkMessage::Ping);
                }
                self.check_identity(now_ms, token);
            }
            LinkMessage::Ping => self.send_link_message(token, &LinkMessage::Pong),
            LinkMessage::Moves(news) => sightings::adopt(news),
            LinkMessage::Pong => link.pong_at_ms = Some(now_ms),
            LinkMessage::Reject(rejection) => self.rejection = Some(rejection),
        }
        None
    }

    /// The active links to other processes with the same node id as this link's.
    fn rivals(&self, token: Token) -> Vec<Token> {
        let link = &self.links[&token];
        let process = |link: &Link| link.process.as_ref().map(|(_, process)| *process);
        self.active_to(link.node).filter(|it| process(&self.links[it]) != process(link)).collect()
    }

    /// Decides whether the process at the other end of a link may act as its node.
    fn check_identity(&mut self, now_ms: u64, token: Token) {
        let Some(Link { node, process: Some((process, _)), state, .. }) = self.links.get(&token)
        else {
            return;
        };
        let superseded = Rejection::if_superseded(&self.members, *node, process.generation);
        if let Some(rejection) = superseded.filter(|_| *state != State::Rejected) {
            return self.reject(now_ms, token, rejection);
        }
        let State::Contested(since_ms) = *state else { return };
        let rivals = self.rivals(token);
        let alive =
            rivals.iter().map(|it| &self.links[it]).find(|it| it.pong_at_ms >= Some(since_ms));
        if let Some(address) = alive.and_then(Link::announced) {
            self.reject(now_ms, token, Rejection::Duplicate(address.clone()));
        } else if rivals.is_empty() || now_ms >= since_ms + PING_TIMEOUT_MS {
            rivals.into_iter().for_each(|rival| self.remove(rival));
            self.links.entry(token).and_modify(Link::activate);
            if let Some(news) = Some(sightings::news()).filter(|it| !it.is_empty()) {
                self.send_link_message(token, &LinkMessage::Moves(news));
            }
        }
    }

    fn reject(&mut self, now_ms: u64, token: Token, rejection: Rejection) {
        let Some(link) = self.links.get_mut(&token) else { return };
        (link.state, link.close_at_ms) = (State::Rejected, now_ms + LINGER_MS);
        let (Rejection::Duplicate(holder) | Rejection::Superseded(holder)) = &rejection;
        if let Some(address) = link.announced() {
            tracing::warn!(
                "rejected the process at {address}: its node id {} belongs to the process at \
                 {holder}",
                link.node
            );
        }
        self.send_link_message(token, &LinkMessage::Reject(rejection));
    }
}

impl Link {
    fn activate(&mut self) {
        self.state = State::Active;
        if let (Some((process, _)), Some(ip)) = (&self.process, self.framed.remote_ip()) {
            sightings::note(&process.address, process.generation, ip);
        }
    }

    fn announced(&self) -> Option<&PeerAddress> {
        self.process.as_ref().map(|(introduction, _)| &introduction.address)
    }
}
