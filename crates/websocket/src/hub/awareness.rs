//! Carries presence between editors: directly within a hub, and over pub/sub between hubs.
//!
//! A message on a document's channel is the sender's 8-byte id and a presence update. The id alone
//! asks the other hubs for their states.

use std::collections::BTreeSet;

use trefoil_node::editors::PRESENCE_PREFIX;
use trefoil_node::event_loop::EventLoop;
use trefoil_replica::feed::outbox::Kind;
use trefoil_wire::resp::client::Value;

use super::{Hub, Now};
use crate::close::Close;
use crate::message::{Dialect, Outgoing};
use crate::pipe::{Owner, Pipe};

/// Changes are sent at most this often, because each goes to every editor of its document.
const BATCH_MS: u64 = 40;

/// A hub's subscriptions, and the presence that it has yet to send.
pub(super) struct Awareness {
    id: [u8; 8],
    subscriber: Option<Pipe>,
    changed_rooms: BTreeSet<usize>,
    next_batch_ms: u64,
}

impl Awareness {
    pub(super) fn new(id: u64) -> Awareness {
        let (id, changed_rooms) = (id.to_be_bytes(), BTreeSet::new());
        Awareness { id, subscriber: None, changed_rooms, next_batch_ms: 0 }
    }

    /// Starts or stops receiving the presence of a document from other hubs.
    pub(super) fn follow(&self, key: &[u8], is_open: bool) {
        let command = if is_open { "SUBSCRIBE" } else { "UNSUBSCRIBE" };
        self.subscriber.iter().for_each(|it| it.send(&[command.as_bytes(), &channel(key)]));
    }

    pub(super) fn mark_changed(&mut self, room: usize) {
        self.changed_rooms.insert(room);
    }

    /// The time until the next batch, if there is one.
    pub(super) fn wait_ms(&self, now: Now) -> Option<u64> {
        (!self.changed_rooms.is_empty()).then(|| self.next_batch_ms.saturating_sub(now.ms))
    }
}

fn channel(key: &[u8]) -> Vec<u8> {
    [PRESENCE_PREFIX, key].concat()
}

impl Hub {
    pub(super) fn on_awareness(&mut self, editor: usize, update: &[u8]) -> Result<(), Close> {
        let room = self.editors[editor].room;
        let applied = self.rooms[room].presence.apply(update, Some(editor), self.now.ms);
        if applied.ok_or(Close::new(Close::INVALID, "not a Yjs awareness update"))? {
            self.awareness.mark_changed(room);
        }
        Ok(())
    }

    pub(super) fn send_all_presence(&mut self, editor: usize) {
        let (room, browser) = (self.editors[editor].room, self.editors[editor].browser);
        if let Some(update) = self.rooms[room].presence.all() {
            self.browsers[browser].charge(0, update.len(), self.limits.rate, self.now.ms);
            self.send(editor, Outgoing::Awareness(&update));
        }
    }

    /// Sends the batch of changes, if it is due.
    pub(super) fn send_presence(&mut self) {
        if self.awareness.wait_ms(self.now) != Some(0) {
            return;
        }
        self.awareness.next_batch_ms = self.now.ms + BATCH_MS;
        for id in std::mem::take(&mut self.awareness.changed_rooms) {
            let Some(room) = self.rooms.get_mut(id) else { continue };
            if let Some(update) = room.presence.take_unsent() {
                let message = Outgoing::Awareness(&update).encode(Dialect::YWebsocket);
                room.editors.clone().into_iter().for_each(|it| self.send_encoded(it, &message));
            }
            self.publish_presence(id);
        }
    }

    pub(super) fn publish_presence(&mut self, room: usize) {
        if let Some(update) = self.rooms[room].presence.take_unpublished() {
            self.publish(room, &update);
        }
    }

    fn publish(&self, room: usize, update: &[u8]) {
        let message = [&self.awareness.id, update].concat();
        self.node.broadcast(Kind::Plain, &channel(&self.rooms[room].key), &message, None);
    }

    pub(super) fn on_presence_messages(&mut self) {
        let Some(subscriber) = &self.awareness.subscriber else { return };
        let (messages, is_open) = subscriber.receive();
        for message in &messages {
            let Some([Value::Bulk(kind), Value::Bulk(channel), body]) = message.as_elements()
            else {
                continue;
            };
            let key = channel.strip_prefix(PRESENCE_PREFIX).unwrap_or_default();
            let Some(&id) = self.rooms_by_key.get(key) else { continue };
            let presence = &mut self.rooms[id].presence;
            match body.as_bytes().and_then(<[u8]>::split_first_chunk) {
                None if kind == b"subscribe" => self.publish(id, &[]),
                Some((sender, update)) if *sender != self.awareness.id => {
                    match update {
                        [] => presence.is_asked = true,
                        _ => drop(presence.apply(update, None, self.now.ms)),
                    }
                    self.awareness.mark_changed(id);
                }
                _ => {}
            }
        }
        if !is_open {
            self.awareness.subscriber = None;
        }
    }

    /// Opens the subscriber's pipe while there are rooms, also after CLIENT KILL.
    pub(super) fn keep_subscribed(&mut self, event_loop: &mut EventLoop) {
        let Some((_, editor)) = self.editors.iter().next() else {
            self.awareness.subscriber = None;
            return;
        };
        if self.awareness.subscriber.is_none() {
            let (_, local) = self.browsers[editor.browser].ends;
            let pipe = self.pipes.open(event_loop, Owner::Presence, (local, local), None);
            self.awareness.subscriber = Some(pipe);
            self.rooms_by_key.keys().for_each(|key| self.awareness.follow(key, true));
        }
    }
}
