//! Adds the messages of this process's clients to the history.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_replica::feed::outbox::Kind;
use trefoil_store::crdt::Basis;

use super::history::{Entry, Gate};
use super::{Body, Content, Id, Message, State};
use crate::editors::is_presence;
use crate::node::Node;

/// The circumstances in which a message is published.
#[derive(Clone, Copy, Default)]
pub(crate) struct Publisher {
    /// The message is dropped if the log's last record is not committed.
    pub(crate) is_transactional: bool,
    /// It is also dropped if this is void.
    pub(crate) basis: Basis,
    /// See [`Message::command`].
    pub(crate) command: Option<Id>,
    /// The client is in another region, and its script or transaction has run in this home. The
    /// message must reach that region, whatever `publish-across-regions` says.
    pub(crate) is_remote: bool,
}

impl Node {
    /// Delivers a client's message here, and keeps it for the other processes. Returns the number
    /// of subscribers here, and the ticket that the reply must wait for, or 0.
    pub(crate) fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
        publisher: Publisher,
    ) -> (usize, u64) {
        // Presence is repeated anyway, and a late copy would be wrong.
        if !self.streams_messages() || (is_presence(channel) && publisher.basis == Basis::Final) {
            return (self.broadcast(kind, channel, payload, None), 0);
        }
        let lsn = self.replica.keyspace.sequencer().last_lsn();
        // The publisher may announce a write that this follower has yet to apply.
        if !self.replica.replication.is_leading() && self.hub.receivers(kind, channel) > 0 {
            self.early_pushes.add();
        }
        let deliver = || {
            self.hub.publish_if_valid(&*self.post, kind, (channel, payload), lsn, publisher.basis)
        };
        let is_alone = self.messages.is_alone.load(Relaxed) && !publisher.is_remote;
        if is_alone && publisher.command.is_none() {
            if !self.messages.has_skipped.load(Relaxed) {
                self.messages.has_skipped.store(true, Relaxed);
            }
            return (deliver(), 0);
        }
        let body = Body::Published(Content::new(kind, channel, payload));
        let (is_first, ticket) = self.keep(body, lsn, publisher);
        (if is_first { deliver() } else { 0 }, ticket)
    }

    /// Publishes the messages that a former leader has logged with a command's reply, and may not
    /// have sent. Returns the ticket of the last one.
    pub(crate) fn publish_logged(
        &self,
        stream: u64,
        command: u64,
        logged: &[u8],
        is_own_epoch: bool,
    ) -> u64 {
        let Ok(all) = postcard::from_bytes::<Vec<Content>>(logged) else {
            let last = self.message_state().commands.get(&stream).map(|(number, _)| *number);
            if is_own_epoch && last >= Some(Id::in_command(stream, command, 0).number) {
                // This process has published them itself.
                return 0;
            }
            self.on_messages_lost(self.message_time_ms());
            return self.keep(Body::Lost, Lsn::ZERO, Publisher::default()).1;
        };
        let tickets = all.iter().enumerate().map(|(index, it)| {
            let command = Some(Id::in_command(stream, command, index));
            let publisher = Publisher { is_transactional: true, command, ..Publisher::default() };
            self.publish(it.kind(), &it.channel, &it.payload, publisher).1
        });
        tickets.max().unwrap_or(0)
    }

    /// Returns whether the message is new to this node's subscribers, and its ticket.
    fn keep(&self, body: Body, lsn: Lsn, publisher: Publisher) -> (bool, u64) {
        let Publisher { is_transactional, basis, command, is_remote } = publisher;
        if is_remote {
            self.messages.has_remote_publishers.store(true, Relaxed);
        }
        let replica = &self.replica;
        let kind = body.kind();
        let now_ms = self.message_time_ms();
        let role_generation = replica.replication.role_generation();
        let waits = replica.is_gated() && replica.replication.is_leading();
        let gate = match waits || basis != Basis::Final {
            true => Gate::Waits { role_generation, lsn, is_transactional, basis },
            false => Gate::Open,
        };
        let is_public = is_remote || self.sends_to_peers(kind);
        let state = &mut *self.message_state();
        let entry = Entry { gate, is_public, ..self.next_entry(state, body, command, now_ms) };
        let is_first = state.is_first_delivery(&entry.message, now_ms);
        let ticket = match self.has_receiver(state, kind) {
            true => state.confirmations.add(kind, entry.message.id.number, now_ms),
            false => 0,
        };
        state.history.push(entry);
        self.wake_readers(state);
        (is_first, ticket)
    }

    /// Tells this node's followers and proxies that messages up to a time will not reach them.
    pub(super) fn report_loss(&self, state: &mut State, published_ms: i64) {
        let entry = self.next_entry(state, Body::Lost, None, self.message_time_ms());
        state.history.push(Entry { published_ms, ..entry });
        self.wake_readers(state);
    }

    fn next_entry(&self, state: &mut State, body: Body, command: Option<Id>, now_ms: i64) -> Entry {
        let kind = body.kind();
        state.published[kind as usize] += 1;
        let id = Id { origin: self.message_origin(kind), number: state.published[kind as usize] };
        Entry {
            message: Arc::new(Message { id, command, body }),
            published_ms: now_ms,
            arrived_ms: now_ms,
            is_relayed: false,
            is_public: false,
            gate: Gate::Open,
        }
    }

    /// Whether this process has published messages that no other would send to its peers.
    pub(crate) fn is_sole_holder(&self) -> bool {
        // Followers do not know which messages were for another region's client.
        let is_repeated = self.sends_to_peers(Kind::Plain);
        let state = self.message_state();
        state.published != [0; 2] && !(is_repeated && self.has_receiver(&state, Kind::Plain))
    }
}
