//! Follows each open document with one blocked DOC.READ, and passes its updates to the editors.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::event_loop::EventLoop;
use trefoil_wire::resp::client::Value;

use super::{FAILING_MS_MAX, Hub};
use crate::access::Grant;
use crate::close::Close;
use crate::message::{Dialect, Outgoing};
use crate::pipe::{Owner, Pipe};
use crate::presence::Presence;

const RETRY_MS: u64 = 200;
/// A read is repeated this often, and so routed again. One that takes twice as long has hung.
const BLOCK_MS: &[u8] = b"5000";
const SILENT_MS_MAX: u64 = 10_000;
/// A replica that lags, or is giving up a shard, also reports a deletion, but not for this long.
const DELETED_MS_MIN: u64 = 2_000;
/// The cursor of a key that does not exist.
const NO_DOCUMENT: &[u8] = b"0";

/// The editors of one document on this hub.
pub(super) struct Room {
    pub(super) key: Arc<[u8]>,
    pub(super) editors: Vec<usize>,
    /// The updates up to here have been passed on. `None` until the feed's first reply.
    pub(super) cursor: Option<Vec<u8>>,
    /// The generations in `cursor`.
    pub(super) generations: Vec<u64>,
    pub(super) presence: Presence,
    /// It runs as the user of one of the editors, all of whom may read the document.
    feed: Option<Pipe>,
    retry_ms: u64,
    asked_ms: u64,
    failing_since_ms: Option<u64>,
    deleted_since_ms: Option<u64>,
}

impl Room {
    pub(super) fn position(&self) -> &[u8] {
        self.cursor.as_deref().unwrap_or(NO_DOCUMENT)
    }

    /// The bytes of its state and its feed, without presence.
    pub(super) fn memory(&self, event_loop: &EventLoop) -> usize {
        let feed = self.feed.as_ref().map_or(0, |it| it.memory(event_loop));
        size_of::<Room>() + self.key.len() + self.position().len() + feed
    }

    /// Whether the key is known not to exist.
    pub(super) fn is_missing(&self) -> bool {
        self.cursor.as_deref() == Some(NO_DOCUMENT)
    }

    /// Why a grant is not for the document that the key holds.
    pub(super) fn refusal(&self, grant: &Grant) -> Option<Close> {
        if self.is_missing() && !grant.may_create {
            return Some(Close::new(Close::NOT_FOUND, "the document does not exist"));
        }
        let is_gone = grant.generation.is_some_and(|it| !self.generations.contains(&it));
        (self.cursor.is_some() && is_gone).then(Close::deleted)
    }

    fn read_next(&mut self, timeout_ms: &[u8], now_ms: u64) {
        self.asked_ms = now_ms;
        let Some(feed) = &self.feed else { return };
        match &self.cursor {
            None => feed.send(&[b"DOC.READ", &self.key, b"$"]),
            Some(cursor) => feed.send(&[b"DOC.READ", &self.key, cursor, b"BLOCK", timeout_ms]),
        }
    }
}

/// A cursor is `0`, its generations, and `author-counter` pairs, in hexadecimal and between dots.
fn generations_in(cursor: &[u8]) -> impl Iterator<Item = u64> {
    let parts = str::from_utf8(cursor).unwrap_or_default().split('.').skip(1);
    parts.map_while(|part| u64::from_str_radix(part, 16).ok())
}

impl Hub {
    /// Adds an editor to the room of `key`, and returns that room.
    pub(super) fn join_room(&mut self, key: &[u8], editor: usize) -> usize {
        if let Some(&id) = self.rooms_by_key.get(key) {
            self.rooms[id].editors.push(editor);
            return id;
        }
        let id = self.rooms.insert(Room {
            key: key.into(),
            editors: vec![editor],
            cursor: None,
            generations: Vec::new(),
            presence: Presence::default(),
            feed: None,
            retry_ms: 0,
            asked_ms: 0,
            failing_since_ms: None,
            deleted_since_ms: None,
        });
        self.rooms_by_key.insert(Arc::clone(&self.rooms[id].key), id);
        self.node.editors.documents.fetch_add(1, Relaxed);
        self.awareness.follow(key, true);
        id
    }

    pub(super) fn leave_room(&mut self, id: usize, editor: usize) {
        let room = &mut self.rooms[id];
        room.editors.retain(|it| *it != editor);
        room.presence.remove_editor(editor, self.now.ms);
        if !room.editors.is_empty() {
            return self.awareness.mark_changed(id);
        }
        self.publish_presence(id);
        let Room { key, .. } = self.rooms.remove(id);
        self.rooms_by_key.remove(&key);
        self.node.editors.documents.fetch_sub(1, Relaxed);
        self.awareness.follow(&key, false);
    }

    /// Starts a room's feed, unless it is running or has just failed.
    pub(super) fn start_feed(&mut self, id: usize, event_loop: &mut EventLoop) {
        let room = &mut self.rooms[id];
        if room.feed.is_none() && self.now.ms >= room.retry_ms {
            let editor = &self.editors[room.editors[0]];
            let (ends, login) = (self.browsers[editor.browser].ends, &editor.grant.login);
            room.feed = Some(self.pipes.open(event_loop, Owner::Feed(id), ends, Some(login)));
            // The first read hardly waits, so that its reply shows when the store works again.
            room.read_next(b"1", self.now.ms);
        }
    }

    pub(super) fn on_feed_replies(&mut self, id: usize) {
        let Some(feed) = self.rooms.get(id).and_then(|room| room.feed.as_ref()) else { return };
        let (replies, is_open) = feed.receive();
        for reply in &replies {
            match reply {
                Value::Error(error) => return self.on_feed_failed(id, &Close::of_reply(error)),
                _ => self.on_updates(id, reply.as_elements().unwrap_or_default()),
            }
        }
        if !is_open {
            self.on_feed_failed(id, &Close::new(Close::TRY_AGAIN, "the node closed the session"));
        }
    }

    fn on_updates(&mut self, id: usize, reply: &[Value]) {
        let room = &mut self.rooms[id];
        let mut is_new = room.cursor.is_none();
        // Edits may have been lost: a failover has rewound the document, or may have.
        let mut needs_resync = room.failing_since_ms.take().is_some();
        let mut updates: &[Value] = &[];
        if let [Value::Bulk(cursor), Value::Integer(is_rewound), Value::Array(new)] = reply {
            room.cursor = Some(cursor.clone());
            if !generations_in(cursor).eq(room.generations.iter().copied()) {
                (room.generations, is_new) = (generations_in(cursor).collect(), true);
            }
            (needs_resync, updates) = (needs_resync || *is_rewound == 1, new);
        }
        room.deleted_since_ms = None;
        room.read_next(BLOCK_MS, self.now.ms);
        let editors = room.editors.clone();
        if is_new {
            editors.iter().for_each(|editor| self.send_watermarks(*editor));
        }
        for update in updates.iter().filter_map(Value::as_bytes) {
            let message = Outgoing::Update(update).encode(Dialect::YWebsocket);
            editors.iter().for_each(|editor| self.deliver(*editor, &message));
        }
        for editor in editors {
            if needs_resync {
                self.editors[editor].exchange.resync_by(self.now.ms);
            }
            if is_new {
                self.want_read(self.editors[editor].browser);
            }
        }
    }

    fn on_feed_failed(&mut self, id: usize, close: &Close) {
        let (room, now_ms) = (&mut self.rooms[id], self.now.ms);
        (room.feed, room.retry_ms) = (None, now_ms + RETRY_MS);
        let is_overdue = now_ms >= *room.failing_since_ms.get_or_insert(now_ms) + FAILING_MS_MAX;
        if close.code == Close::DELETED {
            return self.on_deleted(id, close);
        }
        // A lost permission concerns only the feed's user. The next feed runs as another.
        if is_overdue || (close.is_final() && close.code != Close::FORBIDDEN) {
            room.editors.clone().into_iter().for_each(|editor| self.close_editor(editor, close));
        }
    }

    fn on_deleted(&mut self, id: usize, close: &Close) {
        let since_ms = *self.rooms[id].deleted_since_ms.get_or_insert(self.now.ms);
        if self.now.ms < since_ms + DELETED_MS_MIN {
            return;
        }
        let again = Close::new(Close::TRY_AGAIN, "the document was being replaced");
        for editor in self.rooms[id].editors.clone() {
            // An editor that came after the deletion, or whose token is for another generation,
            // wants the key's next document.
            let is_late = self.editors.get(editor).is_some_and(|it| {
                it.opened_ms >= since_ms || self.rooms[id].refusal(&it.grant).is_some()
            });
            self.close_editor(editor, if is_late { &again } else { close });
        }
    }

    pub(super) fn sweep_room(&mut self, id: usize, event_loop: &mut EventLoop) {
        let Some(room) = self.rooms.get_mut(id) else { return };
        if room.presence.on_tick(self.now.ms) {
            self.awareness.mark_changed(id);
        }
        if room.feed.is_some() && self.now.ms >= room.asked_ms + SILENT_MS_MAX {
            self.on_feed_failed(id, &Close::new(Close::TRY_AGAIN, "the store does not respond"));
        } else {
            self.start_feed(id, event_loop);
        }
    }
}
