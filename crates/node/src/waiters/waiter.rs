//! One blocked client and the outcome of its wait.

use std::sync::atomic::AtomicU64;
use std::sync::{OnceLock, PoisonError};
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_commands::Wait;
use trefoil_commands::types::{Blocking, spec_of};
use trefoil_replication::leaderless::Term;
use trefoil_store::Kind;
use trefoil_store::txn::Txn;
use trefoil_wire::resp::Protocol;
use trefoil_wire::{Args, Span};

use crate::journal::Journal;
use crate::mail::Address;
use crate::sync::Ordering::SeqCst;
use crate::sync::{AtomicU8, Mutex};
use crate::table::Entry;

/// A client that is blocked in a command such as BLPOP.
pub struct Waiter {
    /// The blocked connection.
    pub address: Address,
    pub(crate) db: u8,
    pub(crate) protocol: Protocol,
    pub(crate) request: Request,
    /// The term in which a conditional command blocked on its shard's primary.
    pub(crate) term: Option<Term>,
    /// Its write would be acknowledged without a majority of the replicas.
    pub(crate) lacks_majority: bool,
    /// The state of its forwarding stream, if its reply must be logged.
    pub(crate) journal: Option<Box<Journal>>,
    /// The id of a NOLOOP client, or 0.
    pub(crate) author: u64,
    /// Its id in idle marks, once it has had one.
    pub(super) marked_as: OnceLock<u64>,
    /// When its command must run again although no key has changed, in Unix milliseconds.
    due_ms: AtomicU64,
    kind: Kind,
    state: AtomicU8,
    /// The reply. It is set once, after the record that it depends on was handed to the log.
    answer: Mutex<Option<Answer>>,
}

/// The state of a blocked client. The first thread to change it from `Waiting` decides the outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum State {
    /// Still blocked.
    Waiting,
    /// The worker that wrote the key is running the command, and will store the reply.
    Served,
    /// It timed out, or CLIENT UNBLOCK ended it the same way.
    TimedOut,
    /// CLIENT UNBLOCK ended it with an error.
    Refused,
    /// The client has disconnected, or will run its command again.
    Withdrawn,
}

/// An owned copy of a command.
pub struct Request {
    pub(crate) entry: &'static Entry,
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

/// The reply to a client that was served.
pub struct Answer {
    pub(crate) reply: Vec<u8>,
    /// The reply may be sent once this record is durable.
    pub(crate) depends_on: Lsn,
    /// The role generation in which that record was written.
    pub(crate) role_generation: u64,
    /// The number of corrected keys before it ran.
    pub(crate) corrections: u64,
    /// How long the command ran.
    pub(crate) took: Duration,
}

impl Request {
    pub(crate) fn new<'a>(
        entry: &'static Entry,
        args: impl IntoIterator<Item = &'a [u8]>,
    ) -> Request {
        let args = args.into_iter();
        let (mut bytes, mut spans) = (Vec::new(), Vec::with_capacity(args.size_hint().0));
        for arg in args {
            spans.push(Span { start: bytes.len() as u32, len: arg.len() as u32 });
            bytes.extend_from_slice(arg);
        }
        Request { entry, bytes, spans }
    }

    /// The command to run when a wait ends. A read keeps the meaning that `$` has now.
    #[cold]
    pub(crate) fn blocked(
        entry: &'static Entry,
        args: Args<'_>,
        wait: Wait,
        txn: &mut Txn<'_>,
    ) -> Request {
        match blocking_of(wait.kind) {
            Some(blocking) => Request::new(entry, (blocking.pin)(txn, args).iter()),
            None => Request::new(entry, args),
        }
    }

    pub(crate) fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    /// Some of its arguments, with spaces between them.
    pub(crate) fn joined(&self, indexes: &[usize]) -> String {
        let words: Vec<_> = indexes.iter().map(|&at| self.args().get(at)).collect();
        String::from_utf8_lossy(&words.join(&b' ')).into_owned()
    }

    /// All keys that the command names.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let args = self.args();
        self.entry.key_indexes(args).map(move |at| args.get(at))
    }
}

impl Waiter {
    pub(crate) fn new(
        (address, db, protocol): (Address, u8, Protocol),
        request: Request,
        wait: Wait,
    ) -> Waiter {
        Waiter {
            address,
            db,
            protocol,
            request,
            term: None,
            lacks_majority: false,
            journal: None,
            author: 0,
            marked_as: OnceLock::new(),
            due_ms: AtomicU64::new(u64::MAX),
            kind: wait.kind,
            state: AtomicU8::new(State::Waiting as u8),
            answer: Mutex::new(None),
        }
    }

    /// The keys that it blocks on, without destination keys.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let args = self.request.args();
        let source = self.request.entry.spec.keys.first();
        source.into_iter().flat_map(move |keys| keys.indexes(args)).map(move |at| args.get(at))
    }

    pub(crate) fn waits_for(&self, db: u8, kind: Kind) -> bool {
        self.db == db && self.kind == kind
    }

    /// How it waits, if it reads a registered type instead of popping an element.
    pub(crate) fn blocking(&self) -> Option<Blocking> {
        blocking_of(self.kind)
    }

    pub(crate) fn due_ms(&self) -> u64 {
        self.due_ms.load(SeqCst)
    }

    /// When the passing of time lets it read from `key`, whose stripe is held.
    pub(crate) fn due_ms_of(&self, txn: &mut Txn<'_>, key: &[u8]) -> Option<u64> {
        (self.blocking()?.due_ms)(txn, self.request.args(), key)
    }

    /// Has its command run again by `due_ms`. Returns true if that is earlier than planned, so that
    /// its worker must reset the timer.
    pub(crate) fn run_again_by(&self, due_ms: u64) -> bool {
        due_ms < self.due_ms.fetch_min(due_ms, SeqCst)
    }

    pub(crate) fn state(&self) -> State {
        State::of(self.state.load(SeqCst))
    }

    /// Sets the outcome. Returns false if another thread has already set one.
    pub fn claim(&self, state: State) -> bool {
        assert_ne!(state, State::Waiting, "a claim ends the wait");
        let waiting = State::Waiting as u8;
        self.state.compare_exchange(waiting, state as u8, SeqCst, SeqCst).is_ok()
    }

    pub(crate) fn answer(&self, answer: Answer) {
        assert_eq!(self.state(), State::Served, "only a served client gets an answer");
        let earlier = self.answer.lock().unwrap_or_else(PoisonError::into_inner).replace(answer);
        assert!(earlier.is_none(), "a blocked client is served once");
    }

    pub(crate) fn take_answer(&self) -> Option<Answer> {
        self.answer.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

fn blocking_of(kind: Kind) -> Option<Blocking> {
    spec_of(kind.registered()?).blocking()
}

impl State {
    fn of(number: u8) -> State {
        let all =
            [State::Waiting, State::Served, State::TimedOut, State::Refused, State::Withdrawn];
        all[usize::from(number)]
    }
}
