//! Keeps a worker's other clients served while a busy script occupies its thread.
//!
//! A command that runs a script behind the exclusive gate is first deferred. The event loop then
//! runs it again outside its batch, at a point where a standby worker can take over the loop.

use std::mem::DropGuard;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::Flags;
use trefoil_replica::Replica;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use crate::mail::Address;
use crate::session::{Restrictions, Session};
use crate::table::Entry;
use crate::worker::{Flow, Ran, Worker};

/// The event loop's side of a supervised run.
pub trait Supervisor {
    /// Sends the heartbeats of the worker's forwarding links, if they are due.
    fn keep_links_open(&mut self) {}

    /// Serves the worker's other connections without blocking.
    fn serve_clients(&mut self) -> Supervision;

    /// Ends the process. The script's record is still open, so none of its writes reach the log.
    fn exit(&mut self) -> !;
}

/// Whether a busy script may go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Supervision {
    /// It may.
    Continue,
    /// The server is shutting down.
    Stop,
}

/// The supervisor of the current [`Worker::run_supervised`] call.
pub(super) struct Attached(NonNull<dyn Supervisor>);

// SAFETY: it exists only while the worker is mutably borrowed, so it never changes threads.
unsafe impl Send for Attached {}

impl Worker {
    /// Turns deferral on, and returns the standby worker, which can never touch data.
    #[must_use]
    pub fn enable_supervision(&mut self) -> Worker {
        self.scripts.deferred = Some(Vec::new());
        let mut standby = Worker::new(Arc::clone(&self.node), self.index, self.executor.random());
        standby.executor.bar();
        standby
    }

    /// The connections whose commands were deferred since the last call. They are parked.
    pub fn take_deferred(&mut self) -> Vec<Address> {
        self.scripts.deferred.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Runs a command without deferring it.
    pub fn run_supervised(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        out: &mut ReplyBuf,
        supervisor: &mut (dyn Supervisor + 'static),
    ) -> Ran {
        let prepared = self.prepare(session, args);
        self.begin_commands();
        self.scripts.supervisor = Some(Attached(NonNull::from(supervisor)));
        let run = if session.is_tracking() { Worker::run_tracked } else { Worker::run };
        let start = out.position();
        // Detaches the supervisor, even after a panic.
        let mut supervised = DropGuard::new(&mut *self, |worker| worker.scripts.supervisor = None);
        let ran = run(&mut supervised, session, args, &prepared, out);
        drop(supervised);
        if ran.flow == Flow::Continue {
            self.stats.note_sizes(session, &prepared, args, out.position() - start);
        }
        ran
    }

    pub(super) fn supervisor(&mut self) -> Option<&mut (dyn Supervisor + 'static)> {
        // SAFETY: `run_supervised` holds the only borrow for as long as the pointer is attached.
        self.scripts.supervisor.as_mut().map(|attached| unsafe { attached.0.as_mut() })
    }

    /// Returns true if a command that runs a script behind the gate has to wait for supervision.
    pub(in crate::worker) fn defers_script(&mut self, session: &Session) -> bool {
        if let (Some(deferred), None) = (&mut self.scripts.deferred, &self.scripts.supervisor) {
            deferred.push(session.address);
            return true;
        }
        // The standby worker may send earlier replies, whose records must be in the log by then.
        self.executor.publish();
        false
    }

    /// Answers BUSY while a script exceeds `busy-reply-threshold`. Forwarded commands wait instead,
    /// because a follower cannot pass a reply on before it has read the leader's position.
    pub(in crate::worker) fn refuse_if_busy(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        if self.replica.special.load(Relaxed) & Replica::BUSY == 0
            || entry.spec.flags.has(Flags::ALLOW_BUSY)
            || session.is_peer()
            || session.relay().is_some()
        {
            return None;
        }
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Some(Flow::Retry);
        }
        let error = self.node.scripting.slow.busy_error()?;
        session.waiting = None;
        Some(self.refuse_or_abort(session, entry, error.into(), out))
    }
}
