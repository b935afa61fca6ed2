//! The Yjs sync protocol of one editor, as DOC commands.
//!
//! The hub keeps no edit that the store has refused or lost. It sends the client the store's state
//! vector instead (a *resync*), and the client answers with everything that the store lacks.

use std::collections::VecDeque;

use trefoil_wire::resp::client::Value;

use super::{FAILING_MS_MAX, Hub};
use crate::browser::Phase;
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
    /// Hocuspocus acknowledgements that the next complete step 2 will earn.
    owed: usize,
    is_warned: bool,
}

#[derive(Clone, Copy)]
enum Command {
    State,
    Vector,
    Apply { len: usize, is_step2: bool },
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

    /// The bytes that it holds while the document is loading.
    pub(super) fn memory(&self) -> usize {
        let Delivery::Loading { vector, held, held_bytes, .. } = &self.delivery else { return 0 };
        vector.len() + held.as_ref().map_or(0, |_| *held_bytes)
    }

    /// Asks the client for what the store lacks, at `at_ms` or earlier.
    pub(super) fn resync_by(&mut self, at_ms: u64) {
        self.resync_ms = Some(self.resync_ms.map_or(at_ms, |it| it.min(at_ms)));
    }

    fn retry_ms(&self, now_ms: u64) -> u64 {
        now_ms + (RETRY_MS << self.failures.min(8)).min(RETRY_MS_MAX)
    }
}

impl Hub {
    /// Whether the editor can send commands now.
    fn can_send(&self, id: usize) -> bool {
        let (editor, room) = (&self.editors[id], &self.rooms[self.editors[id].room]);
        room.cursor.is_some()
            && (editor.grant.may_create || !room.is_missing())
            && editor.exchange.in_flight.len() < IN_FLIGHT_MAX
            && editor.exchange.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    /// Answers a client's state vector. Returns false if that has to wait.
    pub(super) fn on_step1(&mut self, id: usize, vector: &[u8]) -> bool {
        let browser = &self.browsers[self.editors[id].browser];
        // A browser gets one document at a time, which bounds the memory that it can take.
        let is_loading = |editor: &usize| match self.editors[*editor].exchange.delivery {
            Delivery::Loading { retry_ms, .. } => retry_ms.is_none() || *editor == id,
            Delivery::Off | Delivery::Live => false,
        };
        if browser.editors.iter().any(is_loading)
            || browser.out.len() > UNSENT_BYTES_MAX
            || !self.can_send(id)
        {
            return false;
        }
        let editor = &mut self.editors[id];
        let browser = &mut self.browsers[editor.browser];
        browser.charge(STEP1_COST, 0, self.limits.rate, self.now.ms);
        // A Hocuspocus client now counts one unacknowledged change.
        editor.exchange.owed = 1;
        self.load(id, vector.into());
        true
    }

    /// Asks for the state at the room's cursor or later. The feed supplies everything after it.
    fn load(&mut self, id: usize, vector: Box<[u8]>) {
        let editor = &mut self.editors[id];
        let room = &self.rooms[editor.room];
        editor.pipe.send(&[b"DOC.STATE", &room.key, &vector, b"CURSOR", room.position()]);
        editor.exchange.in_flight.push_back(Command::State);
        editor.exchange.delivery =
            Delivery::Loading { vector, held: Some(Vec::new()), held_bytes: 0, retry_ms: None };
    }

    /// Stores an update or a step 2. Returns false if that has to wait.
    pub(super) fn on_edit(&mut self, id: usize, update: &[u8], is_step2: bool) -> bool {
        if !self.editors[id].grant.is_writer {
            self.refuse_edit(id, is_step2);
            return true;
        } else if !self.can_send(id) {
            return false;
        }
        let editor = &mut self.editors[id];
        let (room, exchange) = (&self.rooms[editor.room], &mut editor.exchange);
        // The cursor keeps the edit from creating the document again after a DEL.
        editor.pipe.send(&[
            b"DOC.APPLY",
            &room.key,
            update,
            b"PARTIAL",
            b"CURSOR",
            room.position(),
        ]);
        exchange.in_flight.push_back(Command::Apply { len: update.len(), is_step2 });
        exchange.in_flight_bytes += update.len();
        exchange.is_resyncing &= !is_step2;
        true
    }

    fn refuse_edit(&mut self, id: usize, is_step2: bool) {
        if self.dialect_of(id) == Dialect::Hocuspocus {
            self.send(id, Outgoing::Stored(false));
        } else if !is_step2 && !std::mem::replace(&mut self.editors[id].exchange.is_warned, true) {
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
                held.take_if(|_| *held_bytes > self.limits.output_bytes);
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
        // A replica that lacks the document's creation says DELETED too. Only the feed is believed.
        if close.is_final() && close.code != Close::DELETED {
            return Err(close);
        } else if now_ms >= *exchange.failing_since_ms.get_or_insert(now_ms) + FAILING_MS_MAX {
            return Err(Close { code: Close::TRY_AGAIN, ..close });
        }
        match command {
            Command::State => self.retry_load(id),
            Command::Vector => {
                exchange.is_resyncing = false;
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
        let Delivery::Loading { held, .. } = &mut editor.exchange.delivery else { return };
        let Some(held) = held.take() else { return self.retry_load(id) };
        (editor.exchange.delivery, editor.exchange.failing_since_ms) = (Delivery::Live, None);
        self.browsers[editor.browser].charge(0, state.len(), self.limits.rate, self.now.ms);
        self.send(id, Outgoing::Step2(state));
        held.iter().for_each(|message| self.send_encoded(id, message));
        match self.editors[id].grant.is_writer {
            true => self.resync(id),
            false => self.on_applied(id, true, true),
        }
    }

    /// Acknowledges an edit that is stored whole, or arranges to get it again.
    fn on_applied(&mut self, id: usize, is_step2: bool, is_complete: bool) {
        let exchange = &mut self.editors[id].exchange;
        if !is_complete {
            exchange.owed += usize::from(!is_step2);
            let at_ms = exchange.retry_ms(self.now.ms);
            exchange.failures += u32::from(is_step2);
            return exchange.resync_by(at_ms);
        }
        let mut earned = 1;
        if is_step2 {
            (earned, exchange.failures) = (std::mem::take(&mut exchange.owed), 0);
        }
        if self.dialect_of(id) == Dialect::Hocuspocus {
            (0..earned).for_each(|_| self.send(id, Outgoing::Stored(true)));
        }
    }

    fn resync(&mut self, id: usize) {
        let editor = &mut self.editors[id];
        editor.pipe.send(&[b"DOC.VECTOR", &self.rooms[editor.room].key]);
        editor.exchange.in_flight.push_back(Command::Vector);
        (editor.exchange.resync_ms, editor.exchange.is_resyncing) = (None, true);
    }

    pub(super) fn sweep_exchange(&mut self, id: usize) {
        let editor = &mut self.editors[id];
        let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= self.now.ms);
        let exchange = &mut editor.exchange;
        if let Delivery::Loading { vector, retry_ms, .. } = &mut exchange.delivery {
            if is_due(*retry_ms) {
                let vector = std::mem::take(vector);
                self.load(id, vector);
            }
        } else if is_due(exchange.resync_ms) && editor.grant.is_writer && !exchange.is_resyncing {
            self.resync(id);
        }
    }
}
