//! Reads, writes, watches and closes the hub's connections.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::event_loop::EventLoop;

use super::Hub;
use crate::access::Request;
use crate::browser::{Phase, Received, Target};
use crate::close::Close;
use crate::frame::{self, Frame, Reader};
use crate::handshake;
use crate::message::{self, Dialect, Incoming, Outgoing};

/// The time in which a new connection must open a document.
const ADMISSION_MS: u64 = 10_000;
/// The longest message before then.
const UNADMITTED_BYTES_MAX: usize = 64 << 10;
/// Both kinds of client reconnect after 30 s without a message, and they cannot see pings.
const HEARTBEAT_MS: u64 = 15_000;
/// A silent client is pinged after this long, and dropped after twice as long.
const PING_MS: u64 = 30_000;
const LINGER_MS: u64 = 2_000;
/// A presence update without states.
const NO_PRESENCE: &[u8] = &[0];

impl Hub {
    /// Keeps connections without a document to a quarter of `maxclients`, by dropping the oldest.
    pub(super) fn limit_unadmitted(&mut self, new: usize) {
        let maxclients = self.node.replica.settings.maxclients.load(Relaxed) as usize;
        let count_max = (maxclients / 4 / self.node.replica.workers).max(1);
        self.unadmitted
            .retain(|id| *id != new && self.browsers.get(*id).is_some_and(|it| !it.is_admitted));
        while self.unadmitted.len() >= count_max
            && let Some(oldest) = self.unadmitted.pop_front()
        {
            self.node.editors.refused.fetch_add(1, Relaxed);
            self.drop_browser(oldest);
        }
        self.unadmitted.push_back(new);
    }

    /// Handles a browser's messages, reading its socket at most once.
    pub(super) fn read_browser(&mut self, id: usize, event_loop: &mut EventLoop) {
        let Some(browser) = self.browsers.get_mut(id) else { return };
        browser.in_ready_list = false;
        if !self.handle_input(id, event_loop) {
            return;
        }
        let browser = &mut self.browsers[id];
        match browser.read(&mut self.scratch, self.now.ms) {
            Received::Nothing => {}
            Received::Bytes(len) => {
                self.budget.spend(len);
                if self.handle_input(id, event_loop) && self.browsers[id].is_readable {
                    self.want_read(id);
                }
            }
            Received::End if browser.phase == Phase::Open => self.on_left(id),
            Received::End => self.drop_browser(id),
        }
    }

    /// Handles the input that has been read. Returns whether more is wanted.
    fn handle_input(&mut self, id: usize, event_loop: &mut EventLoop) -> bool {
        loop {
            let browser = &mut self.browsers[id];
            let outcome = match browser.phase {
                Phase::Handshake => Ok(self.handle_handshake(id)),
                Phase::Open if browser.is_throttled(self.now.ms) => return false,
                Phase::Open => self.handle_frame(id, event_loop),
                Phase::Ending => {
                    self.on_left(id);
                    return false;
                }
                Phase::Closing { .. } => {
                    // The client's close frame ends the wait. Anything else is discarded.
                    let frames = &mut browser.reader;
                    let mut next = std::iter::from_fn(|| frames.next_frame(1 << 10).ok()?);
                    browser.has_left |= next.any(|frame| frame == Frame::Close);
                    browser.reader = Reader::default();
                    self.want_flush(id);
                    return true;
                }
            };
            match outcome {
                Ok(true) => {}
                Ok(false) => return self.browsers[id].stalled.is_none(),
                Err(close) => self.close_browser(id, &close),
            }
        }
    }

    /// Returns whether there was progress.
    fn handle_handshake(&mut self, id: usize) -> bool {
        let browser = &mut self.browsers[id];
        match handshake::read(
            browser.reader.unread(),
            &self.node.replica.settings.websocket.origins(),
        ) {
            Ok(None) => return false,
            Ok(Some(upgrade)) => {
                browser.reader.consume(upgrade.len);
                (browser.out, browser.phase) = (upgrade.response, Phase::Open);
                let (key, token, peer) = (upgrade.key, upgrade.token, browser.ends.0);
                if !key.is_empty() {
                    let request = Request { key: &key, token: token.as_bytes(), peer };
                    let grant = self.policy.grant(&self.node, request, self.now.wall_ms);
                    browser.target = Some(Target { key, token, is_granted: grant.is_ok() });
                }
                self.want_flush(id);
            }
            Err(response) => {
                let until_ms = self.now.ms + LINGER_MS;
                (browser.out, browser.phase) = (response, Phase::Closing { until_ms });
                self.node.editors.refused.fetch_add(1, Relaxed);
            }
        }
        true
    }

    /// Returns whether there was progress.
    fn handle_frame(&mut self, id: usize, event_loop: &mut EventLoop) -> Result<bool, Close> {
        let (browser, limits) = (&mut self.browsers[id], self.limits);
        let mut message = browser.stalled.take();
        if message.is_none() {
            let is_granted = browser.target.as_ref().is_some_and(|it| it.is_granted);
            let allowed =
                if browser.is_admitted || is_granted { usize::MAX } else { UNADMITTED_BYTES_MAX };
            let frame = browser.reader.next_frame(limits.message_bytes.min(allowed))?;
            let Some(frame) = frame else { return Ok(false) };
            let len = if let Frame::Message(bytes) = &frame { bytes.len() } else { 0 };
            browser.charge(1, len, limits.rate, self.now.ms);
            match frame {
                Frame::Message(bytes) => message = Some(bytes),
                Frame::Ping(payload) => {
                    frame::write_pong(&mut browser.out, &payload);
                    self.want_flush(id);
                }
                Frame::Close => browser.phase = Phase::Ending,
                Frame::Other => {}
            }
        }
        let Some(message) = message else { return Ok(true) };
        if let Some(target) = self.browsers[id].target.take()
            && Dialect::of(&message) == Dialect::YWebsocket
        {
            self.browsers[id].dialect = Dialect::YWebsocket;
            self.open_editor(id, &target.key, target.token.as_bytes(), event_loop)?;
        }
        let is_handled = self.handle_message(id, &message, event_loop)?;
        self.browsers[id].stalled = (!is_handled).then_some(message);
        Ok(is_handled)
    }

    /// Returns false if the message has to wait.
    fn handle_message(
        &mut self,
        id: usize,
        bytes: &[u8],
        event_loop: &mut EventLoop,
    ) -> Result<bool, Close> {
        let browser = &self.browsers[id];
        let parsed = message::parse(browser.dialect, bytes);
        let (name, message) = parsed.ok_or(Close::new(Close::INVALID, "not a Yjs message"))?;
        let prefix = message::prefix(browser.dialect, name);
        let editor = browser.editors.iter().copied().find(|it| self.editors[*it].prefix == prefix);
        match (editor, message) {
            (_, Incoming::Token(token)) => self.on_token(id, editor, name, token, event_loop),
            (_, Incoming::Other) => {}
            (None, _) => self.on_denied_message(id, name, message),
            (Some(editor), Incoming::Step1(vector)) => return Ok(self.on_step1(editor, vector)),
            (Some(editor), Incoming::Step2(update)) => {
                return Ok(self.on_edit(editor, update, true));
            }
            (Some(editor), Incoming::Update(it)) => return Ok(self.on_edit(editor, it, false)),
            (Some(editor), Incoming::Awareness(update)) => self.on_awareness(editor, update)?,
            (Some(editor), Incoming::QueryAwareness) => self.send_all_presence(editor),
            (Some(editor), Incoming::Leave) if self.editors[editor].exchange.is_busy() => {
                return Ok(false);
            }
            (Some(editor), Incoming::Leave) => self.remove_editor(editor),
        }
        Ok(true)
    }

    /// Closes the connection of a client that has left, once its edits are stored.
    fn on_left(&mut self, id: usize) {
        let browser = &mut self.browsers[id];
        (browser.phase, browser.has_left) = (Phase::Ending, true);
        if !browser.editors.iter().any(|editor| self.editors[*editor].exchange.is_busy()) {
            self.close_browser(id, &Close::new(Close::NORMAL, ""));
        }
    }

    /// Closes a browser's documents, and queues the close frame.
    pub(super) fn close_browser(&mut self, id: usize, close: &Close) {
        let browser = &mut self.browsers[id];
        match browser.phase {
            Phase::Closing { .. } => return,
            Phase::Handshake => {}
            Phase::Open | Phase::Ending => frame::write_close(&mut browser.out, close),
        }
        (browser.phase, browser.stalled) =
            (Phase::Closing { until_ms: self.now.ms + LINGER_MS }, None);
        if close.code > Close::GOING_AWAY {
            tracing::debug!(client = %browser.ends.0, "closing a WebSocket: {:?}", close.reason);
            self.node.editors.refused.fetch_add(close.is_final().into(), Relaxed);
        }
        browser.editors.clone().into_iter().for_each(|editor| self.remove_editor(editor));
        self.want_flush(id);
        self.want_read(id);
    }

    pub(super) fn drop_browser(&mut self, id: usize) {
        self.browsers[id].editors.clone().into_iter().for_each(|it| self.remove_editor(it));
        self.network.close(self.browsers.remove(id).socket);
        // In this order, so that the acceptor never takes an editor for another client.
        self.node.client_counts.on_close(self.worker);
        self.node.editors.connections.fetch_sub(1, Relaxed);
    }

    pub(super) fn flush_browsers(&mut self) {
        for id in std::mem::take(&mut self.flush) {
            let Some(browser) = self.browsers.get_mut(id) else { continue };
            browser.in_flush_list = false;
            if browser.is_abandoned {
                self.evict_for_memory(id);
            } else if browser.is_overrun(self.limits.output_bytes) {
                tracing::debug!(client = %browser.ends.0, "dropping a WebSocket that reads slowly");
                self.node.editors.slow.fetch_add(1, Relaxed);
                self.drop_browser(id);
            } else if browser.flush()
                && browser.has_left
                && matches!(browser.phase, Phase::Closing { .. })
            {
                self.drop_browser(id);
            }
        }
    }

    pub(super) fn sweep_browser(&mut self, id: usize) {
        let (browser, now_ms) = (&mut self.browsers[id], self.now.ms);
        let silent_ms = now_ms - browser.received_ms;
        match browser.phase {
            Phase::Closing { until_ms } if now_ms >= until_ms => return self.drop_browser(id),
            Phase::Closing { .. } => return,
            _ if silent_ms >= 2 * PING_MS => return self.drop_browser(id),
            _ if !browser.is_admitted && now_ms >= browser.opened_ms + ADMISSION_MS => {
                let reason = "no document was opened; y-websocket needs ws://HOST:PORT/KEY";
                return self.close_browser(id, &Close::new(Close::UNAUTHORIZED, reason));
            }
            Phase::Handshake | Phase::Ending => return,
            Phase::Open => {}
        }
        if silent_ms >= PING_MS && !std::mem::replace(&mut browser.is_pinged, true) {
            frame::write_ping(&mut browser.out);
            self.want_flush(id);
        } else if now_ms >= browser.sent_ms + HEARTBEAT_MS {
            let heartbeat = Outgoing::Awareness(NO_PRESENCE).encode(browser.dialect);
            let prefix = message::prefix(browser.dialect, b"");
            browser.send(&prefix, &heartbeat, self.limits.output_bytes, now_ms);
            self.want_flush(id);
        }
        self.ask_for_tokens(id);
        // A throttled or stalled browser gets no new event.
        if !self.browsers[id].is_drained() {
            self.want_read(id);
        }
    }
}
