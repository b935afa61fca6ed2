//! One end of a message stream. Both ends speak the same protocol.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, Lsn, NodeId, Shards, VersionVector};
use trefoil_replica::feed::outbox::Kind;
use trefoil_replica::topology::Mode;
use trefoil_store::crdt::{clock_of_bytes, clock_to_bytes};

use super::super::keeper::timeout_ms;
use super::super::side_stream::SideStream;
use super::causal::{CausalQueue, Progress};
use crate::auth::may_publish;
use crate::node::Node;
use crate::node::pubsub::Neighbor;
use crate::node::pubsub::messages::{Body, Cursor, Dated, Id, Message, Skips};
use crate::session::Login;

const HEARTBEAT_MS: u64 = 1_000;

/// The messages that one end asks for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Interest {
    Nothing,
    /// Those of the other end's clients, followers and proxies. It also sends the others when the
    /// stream starts, and after it has lost one of its sources.
    Direct,
    All,
}

#[derive(Serialize, Deserialize)]
enum Frame<M> {
    /// The first frame. `log_end` is the sender's last LSN, and `has` its newest id of each origin.
    Hello { cluster: ClusterId, origin: u64, interest: Interest, log_end: Lsn, has: Vec<Id> },
    /// Messages with their ages in milliseconds. A follower delivers them after this record.
    Batch { after: Lsn, messages: Vec<(u32, M)> },
    /// Acknowledges the batches since the last one, with the newest id of each of their origins.
    /// Each end also sends one every second, as its heartbeat. `is_sole_holder` says that the
    /// sender answers publishers before another process has their messages.
    Ack { has: Vec<Id>, is_sole_holder: bool },
    /// The messages from before the stream have been sent.
    CaughtUp,
    /// Replaces `Batch` between regions. `writes` is the sender's version vector, encoded as in a
    /// record. The receiver delivers and acknowledges this batch, and all later ones, only once it
    /// has merged that vector and committed the result.
    CausalBatch { writes: Vec<u8>, messages: Vec<(u32, M)> },
}

/// What this end sends and asks for. A change takes a new stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) neighbor: Neighbor,
    pub(super) interest: Interest,
    /// This end is a proxy that publishes through another leader.
    pub(super) only_repairs: bool,
}

pub(in super::super) struct Exchange {
    pub(super) terms: Terms,
    /// The other end's user, if it may publish only to some channels.
    restricted: Option<Login>,
    /// The version of the users against which a password was checked.
    users_version: Option<u64>,
    role_generation: u64,
    /// The origin and the demand in the other end's Hello.
    hello: Option<(u64, Interest)>,
    cursor: Cursor,
    /// The messages that have arrived ahead of their writes.
    held: CausalQueue,
    /// The origins of the messages that have arrived since the last Ack.
    unacknowledged: Vec<u64>,
    /// The node's count of broken paths, as far as they have been repaired here.
    broken_paths: u64,
    has_sent_backlog: bool,
    has_received_backlog: bool,
    /// As in the last Ack.
    is_sole_holder: bool,
    ack_due_ms: u64,
}

impl Exchange {
    pub(super) fn new(
        stream: &mut SideStream,
        node: &Node,
        terms: Terms,
        login: Option<Login>,
    ) -> Exchange {
        stream.put(&Frame::<&Message>::Hello {
            cluster: node.replica.replication.cluster(),
            origin: node.message_origin(Kind::Plain),
            interest: terms.interest,
            log_end: node.replica.keyspace.sequencer().last_lsn(),
            has: node.last_messages(None),
        });
        // Only a pattern for all channels matches both names.
        let calls = [(Kind::Plain, &b"*"[..]), (Kind::Shard, b"")];
        let has_password = login.as_ref().is_some_and(|it| !it.is_delegated);
        Exchange {
            terms,
            users_version: if has_password { Some(node.users().version) } else { None },
            restricted: login.filter(|it| calls.iter().any(|(k, name)| !may_publish(it, *k, name))),
            role_generation: node.replica.replication.role_generation(),
            hello: None,
            cursor: Cursor::default(),
            held: CausalQueue::default(),
            unacknowledged: Vec::new(),
            broken_paths: node.messages.broken_paths.load(Relaxed),
            has_sent_backlog: false,
            has_received_backlog: false,
            is_sole_holder: false,
            ack_due_ms: 0,
        }
    }

    /// Whether a leader has yet to send the earlier messages. A slow one is not waited for.
    pub(super) fn is_catching_up(&self, stream: &SideStream) -> bool {
        self.terms.neighbor == Neighbor::Leader
            && !self.has_received_backlog
            && stream.heard_ms < stream.opened_ms + timeout_ms(stream)
    }

    /// Whether messages are waiting for writes to be merged or committed.
    pub(super) fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    fn is_wanted(&self) -> bool {
        self.hello.is_some_and(|(_, interest)| interest != Interest::Nothing)
    }

    /// The position of the next entry that this end may have to send.
    pub(super) fn unread(&self) -> Option<u64> {
        if self.is_wanted() { Some(self.cursor.position()) } else { None }
    }

    /// Must be called before the stream is dropped.
    pub(super) fn on_closed(&self, node: &Node) {
        if self.terms.neighbor == Neighbor::Follower {
            node.messages.listeners.fetch_sub(self.is_wanted().into(), Relaxed);
        } else if self.hello.is_some() && self.terms.interest != Interest::Nothing {
            node.messages.broken_paths.fetch_add(1, Relaxed);
        }
    }

    /// Handles the input. After an error, the stream must be closed.
    pub(super) fn receive(
        &mut self,
        stream: &mut SideStream,
        node: &Node,
        now_ms: u64,
    ) -> io::Result<()> {
        let role_generation = node.replica.replication.role_generation();
        if (!stream.is_dialed && role_generation != self.role_generation)
            || self.users_version.as_mut().is_some_and(|seen| node.have_users_changed(seen))
        {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        loop {
            while !self.held.is_full()
                && let Some(frame) = stream.take(now_ms)?
            {
                self.on_frame(node, stream.to, frame)?;
            }
            let has_stopped_reading = self.held.is_full();
            self.release_held(node);
            if !has_stopped_reading {
                break;
            }
            // The other end's heartbeats wait in the unread input.
            stream.heard_ms = now_ms;
            if self.held.is_full() {
                break;
            }
        }
        // The stream serves in one direction for a while, and then the login is tried again.
        let is_refused = stream.is_dialed && matches!(self.hello, Some((_, Interest::Nothing)));
        if is_refused && now_ms > stream.opened_ms + timeout_ms(stream) {
            return Err(io::Error::other(
                "it refuses this node's login; set the same peer-secret and requirepass on both",
            ));
        }
        Ok(())
    }

    fn on_frame(&mut self, node: &Node, from: NodeId, frame: Frame<Message>) -> io::Result<()> {
        let Terms { neighbor, interest: own_interest, .. } = self.terms;
        match (frame, self.hello) {
            (Frame::Hello { cluster, origin, interest, log_end, has }, None) => {
                let is_follower = neighbor == Neighbor::Leader && !node.topology().is_proxy();
                if is_follower && cluster != node.replica.replication.cluster() {
                    return Err(io::Error::other("this node has not joined its cluster"));
                }
                let skips = match interest {
                    _ if self.terms.only_repairs => Skips::All,
                    Interest::All => Skips::Nothing,
                    _ => Skips::Relayed,
                };
                self.hello = Some((origin, interest));
                self.cursor = Cursor::new(neighbor == Neighbor::Peer, skips);
                if neighbor == Neighbor::Follower {
                    node.messages.listeners.fetch_add(self.is_wanted().into(), Relaxed);
                } else if neighbor == Neighbor::Leader {
                    node.on_message_leader(log_end);
                }
                self.on_ack(node, &has);
            }
            (Frame::Batch { after, messages }, Some(_)) if own_interest != Interest::Nothing => {
                let batch = dated(node, messages);
                if self.held.is_empty() {
                    self.admit(node, batch, after);
                } else {
                    // It must not overtake the held ones.
                    self.held.push(VersionVector::default(), batch);
                }
            }
            (Frame::CausalBatch { writes, messages }, Some(_))
                if neighbor == Neighbor::Peer && own_interest != Interest::Nothing =>
            {
                let writes = clock_of_bytes(&writes).map_err(|_| ErrorKind::InvalidData)?;
                self.held.push(writes, dated(node, messages));
            }
            (Frame::Ack { has, is_sole_holder }, Some((origin, _))) => {
                if neighbor == Neighbor::Peer && own_interest != Interest::Nothing {
                    node.on_message_peer(from, origin, is_sole_holder);
                }
                self.on_ack(node, &has);
            }
            (Frame::CaughtUp, Some(_)) => self.has_received_backlog = true,
            _ => return Err(ErrorKind::InvalidData.into()),
        }
        Ok(())
    }

    /// Admits the held messages whose writes this region has merged and committed. A change of role
    /// ends the stream, so the positions belong to one log.
    fn release_held(&mut self, node: &Node) {
        if self.held.is_empty() {
            return;
        }
        let merged = node.replica.keyspace.clock();
        let log_end = node.replica.keyspace.sequencer().last_lsn();
        let committed = node.replica.released_in(self.role_generation, None);
        let Some(committed) = committed else { return };
        let progress = Progress { merged, log_end, committed };
        let batch = self.held.release(&progress, node.message_time_ms());
        if !batch.is_empty() {
            self.admit(node, batch, Lsn::ZERO);
        }
    }

    /// Hands messages to the node, and has them acknowledged.
    fn admit(&mut self, node: &Node, messages: Vec<Dated>, after: Lsn) {
        let neighbor = self.terms.neighbor;
        let mut batch = Vec::with_capacity(messages.len());
        for (message, published_ms) in messages {
            self.cursor.advance(message.id);
            if !self.unacknowledged.contains(&message.id.origin) {
                self.unacknowledged.push(message.id.origin);
            }
            if self.is_permitted(&message.body) {
                batch.push((message, published_ms));
            } else {
                node.receive_messages(std::mem::take(&mut batch), neighbor, after);
                node.drop_message(message.id);
            }
        }
        node.receive_messages(batch, neighbor, after);
    }

    fn is_permitted(&self, body: &Body) -> bool {
        let (Some(login), Body::Published(it)) = (&self.restricted, body) else { return true };
        may_publish(login, it.kind(), &it.channel)
    }

    fn on_ack(&mut self, node: &Node, has: &[Id]) {
        for &id in has {
            self.cursor.advance(id);
        }
        node.on_messages_acknowledged(has, self.terms.neighbor);
    }

    /// Sends an acknowledgement if one is due, and as many messages as flow control allows.
    pub(super) fn send(&mut self, stream: &mut SideStream, node: &Node, now_ms: u64) {
        let is_sole_holder =
            self.terms.neighbor == Neighbor::Peer && stream.is_dialed && node.is_sole_holder();
        let has_changed =
            std::mem::replace(&mut self.is_sole_holder, is_sole_holder) != is_sole_holder;
        if has_changed || !self.unacknowledged.is_empty() || now_ms >= self.ack_due_ms {
            let has = node.last_messages(Some(&self.unacknowledged));
            stream.put(&Frame::<&Message>::Ack { has, is_sole_holder });
            self.unacknowledged.clear();
            self.ack_due_ms = now_ms + HEARTBEAT_MS;
        }
        let broken_paths = node.messages.broken_paths.load(Relaxed);
        if std::mem::replace(&mut self.broken_paths, broken_paths) != broken_paths {
            self.cursor.repair();
        }
        while stream.flush() && self.is_wanted() {
            let batch = node.read_messages(&mut self.cursor);
            if !batch.is_empty() {
                let sent_ms = node.message_time_ms();
                let messages = batch.iter().map(|(it, at_ms)| (age_ms(sent_ms - at_ms), &**it));
                stream.put(&self.batch_frame(node, messages.collect()));
            } else if std::mem::replace(&mut self.has_sent_backlog, true) {
                break;
            } else {
                stream.put(&Frame::<&Message>::CaughtUp);
            }
        }
    }

    /// The frame for messages that have just been read from the history.
    fn batch_frame<M>(&self, node: &Node, messages: Vec<(u32, M)>) -> Frame<M> {
        if self.terms.neighbor == Neighbor::Peer && node.topology().mode == Mode::MultiLeader {
            // Every write of the region passes through this leader before it is acknowledged. So
            // the current vector covers those before each message, whichever node published that.
            let writes = clock_to_bytes(&node.replica.keyspace.seen(Shards::ALL));
            return Frame::CausalBatch { writes, messages };
        }
        Frame::Batch { after: self.visible_after(node), messages }
    }

    /// A record that covers the writes before the messages that have been read.
    fn visible_after(&self, node: &Node) -> Lsn {
        if self.terms.neighbor != Neighbor::Follower {
            return Lsn::ZERO;
        }
        let released = node.replica.released();
        let last = node.replica.keyspace.sequencer().last_lsn();
        // Nothing counts as released while the lease has expired.
        if released == Lsn::ZERO { last } else { released.min(last) }
    }
}

/// Turns the ages of messages that have just arrived into times.
fn dated(node: &Node, messages: Vec<(u32, Message)>) -> Vec<Dated> {
    let arrived_ms = node.message_time_ms();
    let date = |(age_ms, message)| (Arc::new(message), arrived_ms - i64::from(age_ms));
    messages.into_iter().map(date).collect()
}

/// Allows for rounding and clock drift, so that a message never seems older than a subscription
/// that preceded it.
fn age_ms(elapsed_ms: i64) -> u32 {
    u32::try_from((elapsed_ms - elapsed_ms / 1_024 - 1).max(0)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::pubsub::messages::Content;

    #[test]
    fn frames_keep_their_bytes() {
        let id = Id { origin: 7, number: 8 };
        let body = Body::Published(Content::new(Kind::Shard, b"c", b"m"));
        let messages = vec![
            (4, Message { id, command: Some(Id::in_command(9, 1, 0)), body }),
            (5, Message { id, command: None, body: Body::Lost }),
        ];
        let batch =
            b"\x01\x03\x02\x04\x07\x08\x01\x09\x81\x80\x80\x08\0\x01\x01c\x01m\x05\x07\x08\0\x01";
        for (frame, bytes) in [
            (Frame::Batch { after: Lsn(3), messages }, &batch[..]),
            (
                Frame::Hello {
                    cluster: ClusterId(5),
                    origin: 6,
                    interest: Interest::All,
                    log_end: Lsn(3),
                    has: vec![id],
                },
                &[0, 5, 6, 2, 3, 1, 7, 8],
            ),
            (Frame::Ack { has: vec![id], is_sole_holder: true }, &[2, 1, 7, 8, 1]),
            (Frame::CaughtUp, &[3]),
            (Frame::CausalBatch { writes: vec![5, 1], messages: Vec::new() }, &[4, 2, 5, 1, 0]),
        ] {
            let decoded: Frame<Message> = postcard::from_bytes(bytes).expect("it is valid");
            for frame in [frame, decoded] {
                assert_eq!(postcard::to_vec(&frame), Ok(bytes.to_vec()));
            }
        }
    }
}
