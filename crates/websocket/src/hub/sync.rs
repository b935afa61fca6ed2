//! The Yjs sync protocol of one editor, as DOC commands.
//!
//! The hub keeps no edit that the store has refused or lost. It sends the client the store's state
//! vector instead (a *resync*), and the client answers with everything that the store lacks.
//! A reader's answer is only compared with the document.

use std::collections::VecDeque;

use trefoil_document::{Watermarks, includes_copy};
use trefoil_wire::resp::client::Value;

use super::receipts::Receipts;
use super::{CREATION_WAIT_MS, FAILING_MS_MAX, Hub};
use crate::browser::{Denied, Phase};
use crate::close::Close;
use crate::message::{Dialect, Outgoing};

/// A browser is not read while an editor has this many commands, or bytes of edits, in flight.
const IN_FLIGHT_MAX: usize = 128;
const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;
/// A step 1 waits while its browser has more output than this.
const UNSENT_BYTES_MAX: usize = 64 << 10;
/// The first and the longest delay before a retry.
const RETRY_MS: u64 = 100;
const RETRY_MS_MAX: u64 = 3_200;
/// A resync follows every stored edit within this time, in case a failover has lost it unnoticed.
const VERIFY_MS: u64 = 10_000;
/// Step 1 counts as this many messages toward the rate limit.
const STEP1_COST: usize = 20;
/// A reader's copy is compared this many times, because this replica may lag behind it.
const COMPARISONS_MAX: u32 = 8;
/// The most watermarks that are remembered from a client's state vector.
const WATERMARKS_MAX: usize = 64;
/// A cursor for which every command fails with DELETED.
const DELETED_CURSOR: &[u8] = b"0.0";
const EMPTY_VECTOR: &[u8] = &[0];
const EMPTY_UPDATE: &[u8] = &[0, 0];

/// The state of one editor's synchronization. Times are on the monotonic clock.
#[derive(Default)]
pub(super) struct Exchange {
    in_flight: VecDeque<Command>,
    in_flight_bytes: usize,
    delivery: Delivery,
    resync_ms: Option<u64>,
    /// A resync has begun, and the client has not answered.
    is_resyncing: bool,
    /// Failed attempts since the last success, and the time of the first error among them.
    failures: u32,
    failing_since_ms: Option<u64>,
    pub(super) receipts: Receipts,
    /// The watermarks that the client's copy is known to have.
    pub(super) watermarks: Vec<u32>,
    /// The copy may be of a deleted document. Only a step 2 shows that, so updates are dropped.
    is_suspect: bool,
    deleted_since_ms: Option<u64>,
    /// The state vector that a reader came with, and its step 2 while that is being compared.
    reader_vector: Box<[u8]>,
    reader_step2: Option<Box<[u8]>>,
    is_warned: bool,
}

#[derive(Clone, Copy)]
enum Command {
    State,
    Vector,
    /// Gets the whole document, to compare it with the copy of a reader.
    Compare,
    Apply {
        len: usize,
        is_step2: bool,
    },
}

/// How the room's updates reach the editor.
#[derive(Default)]
enum Delivery {
    /// The client has not asked for the document.
    #[default]
    Off,
    /// DOC.STATE is running, or will run again at `retry_ms`. Later updates wait for its reply,
    /// because yrs-based clients mishandle updates that arrive before their dependencies.
    /// `held` is `None` if there were too many.
    Loading {
        vector: Box<[u8]>,
        held: Option<Vec<Vec<u8>>>,
        held_bytes: usize,
        retry_ms: Option<u64>,
    },
    Live,
}

impl Exchange {
    /// Whether commands of this editor are running.
    pub(super) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Whether the client has asked for the document.
    pub(super) fn has_started(&self) -> bool {
        !matches!(self.delivery, Delivery::Off)
    }

    /// The bytes that it holds to load or compare the document.
    pub(super) fn memory(&self) -> usize {
        let reader = self.reader_vector.len() + self.reader_step2.as_ref().map_or(0, |it| it.len());
        let Delivery::Loading { vector, held, held_bytes, .. } = &self.delivery else {
            return reader;
        };
        reader + vector.len() + held.as_ref().map_or(0, |_| *held_bytes)
    }

    /// Asks the client for what the store lacks, at `at_ms` or earlier.
    pub(super) fn resync_by(&mut self, at_ms: u64) {
        self.resync_ms = Some(self.resync_ms.map_or(at_ms, |it| it.min(at_ms)));
    }

    fn retry_ms(&self, now_ms: u64) -> u64 {
        now_ms + (RETRY_MS << self.failures.min(8)).min(RETRY_MS_MAX)
    }
}

pub(super) fn watermarks_in(marks: Watermarks, vector: &[u8]) -> Vec<u32> {
    marks.in_vector(vector).iter().copied().take(WATERMARKS_MAX).collect()
}

impl Hub {
    /// Whether the editor can send commands now.
    fn can_send(&self, id: usize) -> bool {
        let (editor, room) = (&self.editors[id], &self.rooms[self.editors[id].room]);
        room.cursor.is_some()
            && room.refusal(&editor.grant).is_none()
            && editor.exchange.in_flight.len() < IN_FLIGHT_MAX
            && editor.exchange.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    /// A browser gets one document at a time, which bounds the memory that it can take.
    fn can_load(&self, id: usize) -> bool {
        let browser = &self.browsers[self.editors[id].browser];
        let mut running =
            browser.editors.iter().flat_map(|it| &self.editors[*it].exchange.in_flight);
        !running.any(|command| matches!(command, Command::State | Command::Compare))
            && browser.out.len() <= UNSENT_BYTES_MAX
            && self.can_send(id)
    }

    /// Answers a client's state vector. Returns false if that has to wait.
    pub(super) fn on_step1(&mut self, id: usize, vector: &[u8]) -> bool {
        if !self.can_load(id) {
            return false;
        }
        let editor = &mut self.editors[id];
        let browser = &mut self.browsers[editor.browser];
        browser.charge(STEP1_COST, 0, self.limits.rate, self.now.ms);
        let is_returning = vector != EMPTY_VECTOR && !editor.exchange.has_started();
        editor.exchange.receipts.restart(1, editor.grant.is_writer || is_returning);
        self.load(id, vector.into());
        true
    }

    /// Continues the sync of a client that has sent its step 1 before a valid token.
    pub(super) fn resume(&mut self, id: usize, denied: Denied) {
        let editor = &mut self.editors[id];
        let vector = Watermarks::of(&self.rooms[editor.room].key).vector(&denied.watermarks).into();
        let (exchange, retry_ms) = (&mut editor.exchange, Some(self.now.ms));
        exchange.receipts.restart(denied.unsynced, true);
        (exchange.watermarks, exchange.is_suspect) = (denied.watermarks, true);
        exchange.delivery = Delivery::Loading { vector, held: None, held_bytes: 0, retry_ms };
    }

    /// Asks for the state at the room's cursor or later. The feed supplies everything after it.
    fn load(&mut self, id: usize, vector: Box<[u8]>) {
        let editor = &mut self.editors[id];
        let (room, exchange) = (&self.rooms[editor.room], &mut editor.exchange);
        let marks = Watermarks::of(&room.key);
        let is_current = |id: &u32| room.generations.iter().any(|it| marks.id(*it) == *id);
        exchange.watermarks = watermarks_in(marks, &vector);
        exchange.is_suspect |= !exchange.watermarks.iter().all(is_current);
        let is_refused =
            room.is_missing() && !editor.grant.may_restore && !exchange.watermarks.is_empty();
        let cursor = if is_refused { DELETED_CURSOR } else { room.position() };
        editor.pipe.send(&[b"DOC.STATE", &room.key, &vector, b"CURSOR", cursor]);
        exchange.in_flight.push_back(Command::State);
        self.loads += 1;
        exchange.delivery =
            Delivery::Loading { vector, held: Some(Vec::new()), held_bytes: 0, retry_ms: None };
    }

    /// Marks the client's copy as one of the room's document.
    pub(super) fn send_watermarks(&mut self, id: usize) {
        let room = &self.rooms[self.editors[id].room];
        let marks = Watermarks::of(&room.key);
        for generation in room.generations.clone() {
            let (exchange, mark) = (&mut self.editors[id].exchange, marks.id(generation));
            if matches!(exchange.delivery, Delivery::Live) && !exchange.watermarks.contains(&mark) {
                exchange.watermarks.push(mark);
                self.send(id, Outgoing::Update(&marks.update(mark)));
            }
        }
    }

    /// Stores an update or a step 2. Returns false if that has to wait.
    pub(super) fn on_edit(&mut self, id: usize, update: &[u8], is_step2: bool) -> bool {
        let is_writer = self.editors[id].grant.is_writer;
        if !is_step2 && (!is_writer || self.editors[id].exchange.is_suspect) {
            self.editors[id].exchange.receipts.on_dropped();
            self.on_unstored(id);
            return true;
        } else if !is_writer {
            return self.compare(id, update);
        } else if !self.can_send(id) {
            return false;
        }
        let editor = &mut self.editors[id];
        let (room, exchange) = (&self.rooms[editor.room], &mut editor.exchange);
        let is_refused = room.is_missing()
            && !editor.grant.may_restore
            && !Watermarks::of(&room.key).in_update(update).is_empty();
        // The cursor keeps the edit from creating the document again after a DEL.
        let cursor = if is_refused { DELETED_CURSOR } else { room.position() };
        editor.pipe.send(&[b"DOC.APPLY", &room.key, update, b"PARTIAL", b"CURSOR", cursor]);
        exchange.in_flight.push_back(Command::Apply { len: update.len(), is_step2 });
        exchange.in_flight_bytes += update.len();
        exchange.is_resyncing &= !is_step2;
        exchange.receipts.on_sent(is_step2);
        true
    }

    /// Finds out whether a reader has edits of its own. Returns false if that has to wait.
    fn compare(&mut self, id: usize, step2: &[u8]) -> bool {
        if !self.editors[id].exchange.is_resyncing {
            return true;
        } else if !self.can_load(id) {
            return false;
        }
        let editor = &mut self.editors[id];
        let (room, exchange) = (&self.rooms[editor.room], &mut editor.exchange);
        editor.pipe.send(&[b"DOC.STATE", &room.key, b"CURSOR", room.position()]);
        exchange.in_flight.push_back(Command::Compare);
        self.loads += 1;
        (exchange.reader_step2, exchange.is_resyncing) = (Some(step2.into()), false);
        exchange.receipts.on_sent(true);
        true
    }

    /// Schedules a resync, and tells a reader that its edits are not stored.
    fn on_unstored(&mut self, id: usize) {
        let (is_writer, dialect) = (self.editors[id].grant.is_writer, self.dialect_of(id));
        let exchange = &mut self.editors[id].exchange;
        if is_writer {
            exchange.resync_by(exchange.retry_ms(self.now.ms));
        } else if dialect == Dialect::Hocuspocus {
            if exchange.failures < COMPARISONS_MAX {
                exchange.resync_by(self.now.ms + (1_000 << exchange.failures));
            }
            self.send(id, Outgoing::Stored(false));
        } else if !std::mem::replace(&mut exchange.is_warned, true) {
            self.send(id, Outgoing::Denied("this connection may only read the document"));
        }
    }

    /// Passes on an encoded update from the room's feed.
    pub(super) fn deliver(&mut self, id: usize, message: &[u8]) {
        match &mut self.editors[id].exchange.delivery {
            Delivery::Off | Delivery::Loading { retry_ms: Some(_), .. } => {}
            Delivery::Live => self.send_encoded(id, message),
            Delivery::Loading { held, held_bytes, .. } => {
                *held_bytes += message.len();
                let fits = self.budget.spend(message.len());
                held.take_if(|_| !fits || *held_bytes > self.limits.output_bytes);
                held.iter_mut().for_each(|held| held.push(message.to_vec()));
            }
        }
    }

    pub(super) fn on_editor_replies(&mut self, id: usize) {
        let Some(editor) = self.editors.get(id) else { return };
        let ((replies, is_open), browser) = (editor.pipe.receive(), editor.browser);
        let mut outcome = replies.iter().try_for_each(|reply| self.on_reply(id, reply));
        if !is_open {
            outcome = outcome.and(Err(Close::new(Close::TRY_AGAIN, "the node closed the session")));
        }
        if let Err(close) = outcome {
            self.close_editor(id, &close);
        }
        let waiting = &self.browsers[browser];
        if waiting.stalled.is_some() || waiting.phase == Phase::Ending {
            self.want_read(browser);
        }
    }

    fn on_reply(&mut self, id: usize, reply: &Value) -> Result<(), Close> {
        let exchange = &mut self.editors[id].exchange;
        let Some(command) = exchange.in_flight.pop_front() else { return Ok(()) };
        if let Command::Apply { len, .. } = command {
            exchange.in_flight_bytes -= len;
        }
        if let Value::Error(error) = reply {
            return self.on_error(id, command, error);
        }
        match command {
            Command::State => self.on_state(id, reply.as_bytes().unwrap_or(EMPTY_UPDATE)),
            Command::Vector => {
                self.send(id, Outgoing::Step1(reply.as_bytes().unwrap_or(EMPTY_VECTOR)));
            }
            Command::Compare => {
                let state = reply.as_bytes().unwrap_or(EMPTY_UPDATE);
                let step2 = exchange.reader_step2.take().unwrap_or_default();
                let is_included = includes_copy(state, &exchange.reader_vector, &step2);
                exchange.failing_since_ms = None;
                let browser = &mut self.browsers[self.editors[id].browser];
                browser.charge(STEP1_COST, state.len(), self.limits.rate, self.now.ms);
                self.on_applied(id, true, is_included == Ok(true));
            }
            Command::Apply { is_step2, .. } => {
                let is_set =
                    |at: usize| reply.as_elements()?.get(at)?.as_integer().map(|it| it == 1);
                if is_set(0) == Some(true) {
                    exchange.resync_by(self.now.ms + VERIFY_MS);
                }
                exchange.failing_since_ms = None;
                self.on_applied(id, is_step2, is_set(1) == Some(true));
            }
        }
        Ok(())
    }

    fn on_error(&mut self, id: usize, command: Command, error: &[u8]) -> Result<(), Close> {
        let (close, now_ms) = (Close::of_reply(error), self.now.ms);
        let exchange = &mut self.editors[id].exchange;
        if close.code == Close::DELETED {
            // A replica that lacks the document's creation says this too, but not for long.
            exchange.is_suspect = true;
            if now_ms >= *exchange.deleted_since_ms.get_or_insert(now_ms) + CREATION_WAIT_MS {
                return Err(self.unless_lagging(close));
            }
        } else if close.is_final() {
            return Err(close);
        } else if now_ms >= *exchange.failing_since_ms.get_or_insert(now_ms) + FAILING_MS_MAX {
            return Err(Close { code: Close::TRY_AGAIN, ..close });
        }
        match command {
            Command::State => self.retry_load(id),
            Command::Vector | Command::Compare => {
                (exchange.is_resyncing, exchange.reader_step2) = (false, None);
                self.on_applied(id, true, false);
            }
            Command::Apply { is_step2, .. } => self.on_applied(id, is_step2, false),
        }
        Ok(())
    }

    fn retry_load(&mut self, id: usize) {
        let exchange = &mut self.editors[id].exchange;
        let at_ms = exchange.retry_ms(self.now.ms);
        exchange.failures += 1;
        if let Delivery::Loading { retry_ms, .. } = &mut exchange.delivery {
            *retry_ms = Some(at_ms);
        }
    }

    fn on_state(&mut self, id: usize, state: &[u8]) {
        let editor = &mut self.editors[id];
        let Delivery::Loading { held, vector, .. } = &mut editor.exchange.delivery else { return };
        let Some(held) = held.take() else { return self.retry_load(id) };
        if !editor.grant.is_writer {
            editor.exchange.reader_vector = std::mem::take(vector);
        }
        editor.exchange.deleted_since_ms = None;
        (editor.exchange.delivery, editor.exchange.failing_since_ms) = (Delivery::Live, None);
        self.browsers[editor.browser].charge(0, state.len(), self.limits.rate, self.now.ms);
        self.send_watermarks(id);
        self.send(id, Outgoing::Step2(state));
        held.iter().for_each(|message| self.send_encoded(id, message));
        self.resync(id);
        self.send_receipts(id);
    }

    /// Acknowledges an edit that is stored whole, or arranges to get it again.
    fn on_applied(&mut self, id: usize, is_step2: bool, is_complete: bool) {
        let exchange = &mut self.editors[id].exchange;
        exchange.receipts.on_reply(is_step2, is_complete);
        if !is_complete {
            self.on_unstored(id);
            self.editors[id].exchange.failures += u32::from(is_step2);
            return;
        } else if is_step2 {
            (exchange.failures, exchange.is_suspect, exchange.deleted_since_ms) = (0, false, None);
        }
        self.send_receipts(id);
    }

    fn send_receipts(&mut self, id: usize) {
        let exchange = &mut self.editors[id].exchange;
        let edits = exchange.in_flight.iter().filter(|it| matches!(it, Command::Apply { .. }));
        let earned = exchange.receipts.take(edits.count());
        if self.dialect_of(id) == Dialect::Hocuspocus {
            (0..earned).for_each(|_| self.send(id, Outgoing::Stored(true)));
        }
    }

    fn resync(&mut self, id: usize) {
        let editor = &mut self.editors[id];
        let exchange = &mut editor.exchange;
        exchange.resync_ms = None;
        if editor.grant.is_writer {
            editor.pipe.send(&[b"DOC.VECTOR", &self.rooms[editor.room].key]);
            exchange.in_flight.push_back(Command::Vector);
            exchange.is_resyncing = true;
        } else if exchange.receipts.needs_step2 && exchange.has_started() && !exchange.is_warned {
            // A reader's user need not have DOC.VECTOR.
            let vector = exchange.reader_vector.clone();
            exchange.is_resyncing = true;
            self.send(id, Outgoing::Step1(&vector));
        }
    }

    pub(super) fn sweep_exchange(&mut self, id: usize) {
        let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= self.now.ms);
        let exchange = &self.editors[id].exchange;
        if let Delivery::Loading { vector, retry_ms, .. } = &exchange.delivery {
            if is_due(*retry_ms) && self.can_load(id) {
                self.load(id, vector.clone());
            }
        } else if is_due(exchange.resync_ms) && !exchange.is_resyncing && self.can_send(id) {
            self.resync(id);
        }
    }
}
