//! Opens documents for browsers, and closes them when access ends.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::event_loop::EventLoop;

use super::sync::Exchange;
use super::{CREATION_WAIT_MS, Hub, ids};
use crate::access::{Grant, Policy, Request};
use crate::close::Close;
use crate::message::{self, Dialect, Outgoing};
use crate::pipe::{Owner, Pipe};
use crate::token::{EXPIRED, TOKEN_BYTES_MAX};

pub(super) const DOCUMENTS_PER_BROWSER_MAX: usize = 64;
/// The longest Hocuspocus name: a key and a session id.
pub(super) const NAME_BYTES_MAX: usize = 2 * crate::KEY_BYTES_MAX;
/// Hocuspocus clients are asked for a new token this long before theirs expires.
const RENEWAL_MS: u64 = 30_000;
/// How long a Hocuspocus client may take from its token to its step 1.
const SYNC_WAIT_MS: u64 = 5_000;
/// Checking a token counts as this many messages toward the rate limit.
const TOKEN_COST: usize = 10;

/// One document that a browser has open.
pub(super) struct Editor {
    pub(super) browser: usize,
    pub(super) room: usize,
    /// The bytes before each of its messages.
    pub(super) prefix: Box<[u8]>,
    pub(super) grant: Grant,
    pub(super) pipe: Pipe,
    pub(super) exchange: Exchange,
    pub(super) token: Box<[u8]>,
    /// A new token is asked for once, when the current one has this long left.
    renewal_ms: Option<u64>,
    pub(super) opened_ms: u64,
}

impl Editor {
    /// The bytes of its state and its session.
    pub(super) fn memory(&self, event_loop: &EventLoop) -> usize {
        let own = size_of::<Editor>() + self.prefix.len() + self.token.len();
        own + self.exchange.memory() + self.pipe.memory(event_loop)
    }
}

impl Hub {
    /// Opens the document with this name for a browser.
    pub(super) fn open_editor(
        &mut self,
        browser: usize,
        name: &[u8],
        token: &[u8],
        event_loop: &mut EventLoop,
    ) -> Result<(), Close> {
        self.refresh_policy();
        let connection = &mut self.browsers[browser];
        let (ends, dialect) = (connection.ends, connection.dialect);
        if connection.editors.len() >= DOCUMENTS_PER_BROWSER_MAX || name.len() > NAME_BYTES_MAX {
            let reason = "a connection may open 64 documents, with names of at most 1024 bytes";
            return Err(Close::new(Close::INVALID, reason));
        }
        let key = if dialect == Dialect::Hocuspocus { key_of(name) } else { name };
        let request = Request { key, token, peer: ends.0 };
        let grant = self.policy.grant(&self.node, request, self.now.wall_ms)?;
        let id = self.editors.vacant_key();
        connection.editors.push(id);
        (connection.is_admitted, connection.had_access) = (true, true);
        let editor = Editor {
            browser,
            room: self.join_room(key, id),
            prefix: message::prefix(dialect, name),
            pipe: self.pipes.open(event_loop, Owner::Editor(id), ends, Some(&grant.login)),
            exchange: Exchange::default(),
            token: kept(token),
            renewal_ms: Some(renewal_ms(&grant, self.now.wall_ms)),
            grant,
            opened_ms: self.now.ms,
        };
        let (room, is_writer) = (editor.room, editor.grant.is_writer);
        let denied = self.take_denied(browser, &editor.prefix);
        self.editors.insert(editor);
        denied.into_iter().for_each(|denied| self.resume(id, denied));
        if dialect == Dialect::Hocuspocus {
            self.send(id, Outgoing::Authenticated { is_writer });
        }
        self.start_feed(room, event_loop);
        self.keep_subscribed(event_loop);
        self.send_all_presence(id);
        Ok(())
    }

    /// Handles a Hocuspocus token, which opens a document or extends the access to it.
    pub(super) fn on_token(
        &mut self,
        browser: usize,
        editor: Option<usize>,
        name: &[u8],
        token: &[u8],
        event_loop: &mut EventLoop,
    ) {
        self.browsers[browser].charge(TOKEN_COST, 0, self.limits.rate, self.now.ms);
        if let Some(id) = editor {
            self.editors[id].token = kept(token);
            self.recheck_editor(id);
        } else if let Err(close) = self.open_editor(browser, name, token, event_loop) {
            self.node.editors.refused.fetch_add(1, Relaxed);
            let denied = Outgoing::Denied(&close.reason).encode(Dialect::Hocuspocus);
            let prefix = message::prefix(Dialect::Hocuspocus, name);
            self.browsers[browser].send(&prefix, &denied, self.limits.output_bytes, self.now.ms);
            self.want_flush(browser);
        }
    }

    pub(super) fn send(&mut self, editor: usize, message: Outgoing<'_>) {
        self.send_encoded(editor, &message.encode(self.dialect_of(editor)));
    }

    pub(super) fn dialect_of(&self, editor: usize) -> Dialect {
        self.browsers[self.editors[editor].browser].dialect
    }

    /// Closes a document, if it is still open. A Hocuspocus connection stays open after a final
    /// error, because its client would reconnect and send the same edits again.
    pub(super) fn close_editor(&mut self, id: usize, close: &Close) {
        let Some(&Editor { browser, .. }) = self.editors.get(id) else { return };
        if self.dialect_of(id) == Dialect::YWebsocket || !close.is_final() {
            return self.close_browser(browser, close);
        }
        let is_denied = matches!(close.code, Close::UNAUTHORIZED | Close::FORBIDDEN);
        if is_denied {
            self.send(id, Outgoing::Denied(&close.reason));
            let Editor { prefix, exchange, .. } = &self.editors[id];
            let (watermarks, unsynced) = (exchange.watermarks.clone(), exchange.receipts.owed);
            self.await_token(browser, prefix.clone(), watermarks, unsynced);
        }
        self.send(id, Outgoing::Closed(&close.reason));
        self.node.editors.refused.fetch_add(1, Relaxed);
        self.remove_editor(id);
        self.browsers[browser].is_admitted |= !is_denied;
    }

    /// A generation that is unknown here may not have arrived yet. Applications discard their copy
    /// of a deleted document, so a node that lags must not call it deleted.
    pub(super) fn unless_lagging(&self, close: Close) -> Close {
        let is_uncertain = close.code == Close::DELETED
            && self.node.replica.may_lack_remote_writes(CREATION_WAIT_MS / 2, self.now.wall_ms);
        match is_uncertain {
            true => Close::new(Close::TRY_AGAIN, "the document may not have reached this node"),
            false => close,
        }
    }

    pub(super) fn remove_editor(&mut self, id: usize) {
        let Editor { browser, room, .. } = self.editors.remove(id);
        let connection = &mut self.browsers[browser];
        connection.editors.retain(|it| *it != id);
        if connection.editors.is_empty() {
            (connection.is_admitted, connection.opened_ms) = (false, self.now.ms);
        }
        self.leave_room(room, id);
        // Its stalled message, or its end, may have been waiting for this editor.
        self.want_read(browser);
    }

    pub(super) fn refresh_policy(&mut self) {
        if self.policy != Policy::of(&self.node) {
            self.recheck_editors();
        }
    }

    /// Applies a change of the ACL users or of the settings to the open documents.
    pub(super) fn recheck_editors(&mut self) {
        self.policy = Policy::of(&self.node);
        ids(&self.editors).into_iter().for_each(|id| self.recheck_editor(id));
    }

    fn recheck_editor(&mut self, id: usize) {
        let Some(editor) = self.editors.get_mut(id) else { return };
        let (key, peer) = (&self.rooms[editor.room].key, self.browsers[editor.browser].ends.0);
        let request = Request { key, token: &editor.token, peer };
        let is_same = |new: &Grant, old: &Grant| {
            (new.login.name(), new.is_writer) == (old.login.name(), old.is_writer)
        };
        match self.policy.grant(&self.node, request, self.now.wall_ms) {
            Ok(grant) if is_same(&grant, &editor.grant) => {
                if grant.expires_ms != editor.grant.expires_ms {
                    editor.renewal_ms = Some(renewal_ms(&grant, self.now.wall_ms));
                }
                editor.grant = grant;
            }
            Ok(_) => self.close_editor(id, &Close::new(Close::TRY_AGAIN, "the access has changed")),
            Err(close) => self.close_editor(id, &close),
        }
    }

    pub(super) fn sweep_editor(&mut self, id: usize) {
        let Some(editor) = self.editors.get_mut(id) else { return };
        let left_ms = editor.grant.expires_ms.saturating_sub(self.now.wall_ms);
        if left_ms == 0 {
            return self.close_editor(id, &Close::new(Close::UNAUTHORIZED, EXPIRED));
        } else if self.now.ms >= editor.opened_ms + CREATION_WAIT_MS
            && let Some(close) = self.rooms[editor.room].refusal(&editor.grant)
        {
            return self.close_editor(id, &self.unless_lagging(close));
        }
        let browser = &self.browsers[editor.browser];
        let shared = if browser.editors.first() == Some(&id) { browser.memory() } else { 0 };
        editor.pipe.report_memory(shared + editor.exchange.memory());
        // A token for a document that was closed for good opens it without a sync.
        if browser.dialect == Dialect::Hocuspocus
            && !editor.exchange.has_started()
            && browser.is_drained()
            && self.now.ms >= editor.opened_ms + SYNC_WAIT_MS
        {
            return self.close_editor(id, &Close::new(Close::TRY_AGAIN, "reconnect to sync"));
        }
        if editor.renewal_ms.take_if(|it| left_ms <= *it).is_some()
            && self.dialect_of(id) == Dialect::Hocuspocus
        {
            self.send(id, Outgoing::AskForToken);
        }
        self.sweep_exchange(id);
    }
}

/// The key in a Hocuspocus name, which may have a session id after a zero byte.
pub(super) fn key_of(name: &[u8]) -> &[u8] {
    name.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// The copy of a token for later checks. One that is too long to be valid is not kept.
fn kept(token: &[u8]) -> Box<[u8]> {
    if token.len() <= TOKEN_BYTES_MAX { token.into() } else { Box::default() }
}

/// A short-lived token is renewed halfway through.
fn renewal_ms(grant: &Grant, wall_ms: u64) -> u64 {
    RENEWAL_MS.min(grant.expires_ms.saturating_sub(wall_ms) / 2)
}
