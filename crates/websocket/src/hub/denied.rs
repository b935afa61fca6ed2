//! Hocuspocus documents that wait for a valid token.
//!
//! A provider sends its token and its step 1 once per connection, and other documents may keep that
//! connection open. So the hub asks for another token, and then continues the sync by itself.

use trefoil_document::Watermarks;

use super::Hub;
use super::editors::{DOCUMENTS_PER_BROWSER_MAX, NAME_BYTES_MAX, key_of};
use super::sync::watermarks_in;
use crate::browser::Denied;
use crate::message::{self, Dialect, Incoming, Outgoing};

/// The first and the longest delay before the client is asked for a token.
const ASK_MS: u64 = 1_000;
const ASK_MS_MAX: u64 = 30_000;

impl Hub {
    /// Handles a message about a document that is not open. A later sync repeats its edits.
    pub(super) fn on_denied_message(&mut self, browser: usize, name: &[u8], message: Incoming<'_>) {
        let prefix = message::prefix(Dialect::Hocuspocus, name);
        let denied = self.browsers[browser].denied.iter_mut().find(|it| it.prefix == prefix);
        let watermarks = |vector| watermarks_in(Watermarks::of(key_of(name)), vector);
        match (message, denied) {
            (Incoming::Step1(vector), None) if name.len() <= NAME_BYTES_MAX => {
                self.await_token(browser, prefix, watermarks(vector), 1);
            }
            (Incoming::Step1(vector), Some(denied)) => {
                (denied.watermarks, denied.unsynced) = (watermarks(vector), 1);
            }
            (Incoming::Update(_), Some(denied)) => denied.unsynced += 1,
            (Incoming::Leave, _) => _ = self.take_denied(browser, &prefix),
            _ => {}
        }
    }

    pub(super) fn await_token(
        &mut self,
        browser: usize,
        prefix: Box<[u8]>,
        watermarks: Vec<u32>,
        unsynced: usize,
    ) {
        let (denied, ask_ms) = (&mut self.browsers[browser].denied, self.now.ms + ASK_MS);
        if denied.len() < DOCUMENTS_PER_BROWSER_MAX {
            denied.push(Denied { prefix, watermarks, unsynced, ask_ms, delay_ms: ASK_MS });
        }
    }

    pub(super) fn take_denied(&mut self, browser: usize, prefix: &[u8]) -> Option<Denied> {
        self.browsers[browser].denied.extract_if(.., |it| *it.prefix == *prefix).next()
    }

    pub(super) fn ask_for_tokens(&mut self, id: usize) {
        let now_ms = self.now.ms;
        while let Some(due) = self.browsers[id].denied.iter_mut().find(|it| it.ask_ms <= now_ms) {
            due.delay_ms = ASK_MS_MAX.min(2 * due.delay_ms);
            due.ask_ms = now_ms + due.delay_ms;
            let (prefix, ask) =
                (due.prefix.clone(), Outgoing::AskForToken.encode(Dialect::Hocuspocus));
            self.browsers[id].send(&prefix, &ask, self.limits.output_bytes, now_ms);
            self.want_flush(id);
        }
    }
}
