//! Runs long commands on a background thread, with optimistic concurrency control.
//!
//! The worker detaches a snapshot of the keys (`Txn::detach_keys`), submits the command and parks
//! the connection. When the result is ready, the worker installs it if the keys have not changed.
//! Locks are held only briefly, so other clients do not wait.
//!
//! The thread runs one command at a time. While it is busy, workers run long commands themselves,
//! also on detached keys and outside the exclusive gate.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use trefoil_clock::Lsn;
use trefoil_commands::{CommandError, Hold};
use trefoil_store::txn::{DetachedKeys, Writer};
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use crate::invoke::Invocation;
use crate::mail::{Address, Mail, Post};
use crate::sync::{Condvar, Mutex, MutexGuard};
use crate::waiters::Request;

/// The submission slot of the background thread.
#[derive(Default)]
pub struct LongCalls {
    state: Mutex<State>,
    filled: Condvar,
    has_low_thresholds: AtomicBool,
}

#[derive(Default)]
struct State {
    next: Option<(Box<LongCall>, Arc<Completion>)>,
    /// The thread is waiting for a command.
    is_idle: bool,
    is_stopped: bool,
}

/// A submitted command.
pub(crate) struct LongCall {
    pub(crate) request: Request,
    pub(crate) db: u8,
    pub(crate) protocol: Protocol,
    pub(crate) string_len_max: usize,
    /// See [`ReplyBuf::allow`].
    pub(crate) reply_len_max: u64,
    pub(crate) detached: DetachedKeys,
    pub(crate) writer: Writer,
    pub(crate) effort: Effort,
}

/// A long command's cost and retry state.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    /// The approximate number of elements that it visits.
    pub(crate) elements: u64,
    /// Attempts discarded because the keys changed meanwhile.
    pub(crate) failures: u32,
    /// The role generation at detachment. Key versions are not comparable across generations.
    pub(crate) role_generation: u64,
    /// The number of corrected keys before that.
    pub(crate) corrections: u64,
}

/// The result of a long command.
pub(crate) struct Finished {
    pub(crate) detached: DetachedKeys,
    pub(crate) writer: Writer,
    pub(crate) reply: Vec<u8>,
    /// `Ok(true)` if the command found nothing and would block.
    pub(crate) result: Result<bool, CommandError>,
    /// The newest record that the command read.
    pub(crate) depends_on: Lsn,
    pub(crate) effort: Effort,
    /// How long the command ran, in nanoseconds.
    pub(crate) took_ns: u64,
}

/// A slot that receives the result for a waiting session.
pub struct Completion {
    address: Address,
    finished: Mutex<Option<Finished>>,
}

impl LongCall {
    /// Runs the command on its detached keys.
    pub(crate) fn run(self) -> Finished {
        let LongCall { request, db, protocol, string_len_max, reply_len_max, .. } = self;
        let LongCall { detached, mut writer, effort, .. } = self;
        let (begun, mut out) = (Instant::now(), ReplyBuf::new());
        out.allow(reply_len_max);
        let mut txn = detached.txn(&mut writer, db);
        let (entry, args, hold) = (request.entry, request.args(), Hold::Long);
        let invocation = Invocation {
            entry,
            args,
            db,
            string_len_max,
            hold,
            first_key: None,
            is_in_script: false,
        };
        let result = invocation.run(&mut txn, Reply::new(&mut out, protocol));
        let depends_on = txn.commit().depends_on;
        let result = result.map(|wait| wait.is_some());
        let took_ns = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
        Finished { detached, writer, reply: out.into_bytes(), result, depends_on, effort, took_ns }
    }
}

impl Completion {
    /// Creates a slot that is already filled.
    pub(crate) fn kept(address: Address, finished: Finished) -> Arc<Completion> {
        Arc::new(Completion { address, finished: Mutex::new(Some(finished)) })
    }

    /// The role generation in which the keys were detached, once the command has finished.
    pub(crate) fn finished_in(&self) -> Option<u64> {
        lock(&self.finished).as_ref().map(|finished| finished.effort.role_generation)
    }

    /// Whether the result has changes to install, or the command must run again.
    pub(crate) fn needs_keys(&self) -> bool {
        let finished = lock(&self.finished);
        finished.as_ref().is_some_and(|it| it.result == Ok(true) || !it.writer.log.is_empty())
    }

    pub(crate) fn take(&self) -> Option<Finished> {
        lock(&self.finished).take()
    }
}

impl LongCalls {
    /// Makes commands on a few elements count as long, so that a simulation needs no large values.
    /// Call it before the workers are created.
    pub fn lower_thresholds(&self) {
        self.has_low_thresholds.store(true, Relaxed);
    }

    /// The hold of a command that may be detached.
    pub(crate) fn first_hold(&self) -> Hold {
        if self.has_low_thresholds.load(Relaxed) { Hold::Minimal } else { Hold::Brief }
    }

    /// Submits a command, or returns it if the thread is busy.
    pub(crate) fn hand_over(
        &self,
        call: Box<LongCall>,
        address: Address,
    ) -> Result<Arc<Completion>, Box<LongCall>> {
        let mut state = lock(&self.state);
        if !state.is_idle || state.next.is_some() {
            return Err(call);
        }
        let completion = Arc::new(Completion { address, finished: Mutex::new(None) });
        state.next = Some((call, Arc::clone(&completion)));
        self.filled.notify_one();
        Ok(completion)
    }

    /// The thread's loop: runs submitted commands until the node stops.
    pub fn run(&self, post: &dyn Post) {
        self.step(post);
        while self.wait() {
            self.step(post);
        }
    }

    /// Whether a submitted command waits for [`LongCalls::step`].
    #[must_use]
    pub fn has_work(&self) -> bool {
        lock(&self.state).next.is_some()
    }

    /// Runs the submitted command, if there is one. Commands are accepted after the first step.
    pub fn step(&self, post: &dyn Post) {
        let mut state = lock(&self.state);
        state.is_idle = state.next.is_none() && !state.is_stopped;
        let Some((call, completion)) = state.next.take() else { return };
        drop(state);
        let finished = call.run();
        // Before the client can get its reply: its next long command must not find the thread busy.
        lock(&self.state).is_idle = true;
        *lock(&completion.finished) = Some(finished);
        post.post(completion.address.worker, Mail::Resume(completion.address));
    }

    /// Waits for a command. Returns false if the node has stopped instead.
    fn wait(&self) -> bool {
        let mut state = lock(&self.state);
        while state.next.is_none() && !state.is_stopped {
            state = self.filled.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.is_idle = false;
        state.next.is_some()
    }

    /// Stops the thread. Call it after the workers have stopped.
    pub fn stop(&self) {
        lock(&self.state).is_stopped = true;
        self.filled.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
