//! The node's time: drives the [`Timekeeper`] and publishes its results.
//!
//! A replica without a [`NodeClock`] trusts the time that its caller passes in.

mod file;
mod source;

use std::io;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use trefoil_clock::{ClockInputs, ClockReport, ClockState, ClockStatus, NodeId, Timekeeper};
use trefoil_log::Disk;

use crate::sync::lock;
use file::ClockFile;
pub use source::{MachineClocks, OsClocks, now_ms, now_us, system_us, thread_cpu_ms, uptime_us};

/// Shorter moves of the time are not logged.
const LOGGED_MOVE_MS: i64 = 200;

/// The clock of the running node. It exists before the data is loaded, so that it can answer peers.
pub struct NodeClock {
    machine: Box<dyn MachineClocks>,
    keeper: Mutex<Timekeeper>,
    /// Locked before `keeper`. A cache has no file.
    file: Option<Mutex<ClockFile>>,
    holds_expiry: AtomicBool,
    are_stamps_ahead: AtomicBool,
}

impl NodeClock {
    /// Takes over the process's time.
    #[must_use]
    pub fn open(machine: Box<dyn MachineClocks>, disk: Option<impl Disk + 'static>) -> NodeClock {
        let file = disk.map(|disk| ClockFile::open(disk, machine.boot_name()));
        let (now_us, system_us) = machine.read();
        let keeper = Timekeeper::new(now_us, system_us, file.as_ref().and_then(|it| it.stored));
        machine.set_offset(keeper.report(now_us).time_us - now_us);
        NodeClock {
            machine,
            holds_expiry: AtomicBool::new(!keeper.is_checked()),
            are_stamps_ahead: AtomicBool::new(false),
            keeper: Mutex::new(keeper),
            file: file.map(Mutex::new),
        }
    }

    /// The machine's monotonic clock.
    pub fn uptime_us(&self) -> i64 {
        self.machine.uptime_us()
    }

    /// The machine's system clock in Unix microseconds.
    pub fn system_us(&self) -> i64 {
        self.machine.read().1
    }

    /// The report for a peer.
    pub fn report(&self) -> ClockReport {
        lock(&self.keeper).report(self.uptime_us())
    }

    /// Takes a peer's answer to a message that was sent at `asked_us` on the monotonic clock.
    pub fn on_report(&self, asked_us: i64, peer: NodeId, report: ClockReport) {
        lock(&self.keeper).on_report(self.uptime_us(), asked_us, peer, report);
    }

    /// Evaluates the clocks and moves the time. Returns the status, and the move in milliseconds.
    pub fn step(&self, inputs: ClockInputs) -> (ClockStatus, i64) {
        let mut keeper = lock(&self.keeper);
        let (now_us, system_us) = self.machine.read();
        let status = keeper.step(now_us, system_us, inputs);
        // Expiry must be held before the time moves forward, and released only after it moves back.
        self.holds_expiry.fetch_or(status.holds_expiry, Release);
        let moved_ms = self.machine.set_offset(status.offset_us) / 1_000;
        self.holds_expiry.store(status.holds_expiry, Release);
        self.are_stamps_ahead.store(status.state == ClockState::StampsAhead, Relaxed);
        drop(keeper);
        if moved_ms.abs() > LOGGED_MOVE_MS {
            let direction = if moved_ms > 0 { "forward" } else { "back" };
            tracing::warn!("this node's time moved {direction} by {}", span(moved_ms));
        }
        (status, moved_ms)
    }

    /// Makes this node's system clock the cluster's time from the next step on.
    ///
    /// # Errors
    /// The decision is in force, but could not be stored.
    pub fn accept(&self) -> io::Result<()> {
        let (now_us, system_us) = self.machine.read();
        lock(&self.keeper).accept(now_us, system_us);
        tracing::warn!("an operator has made this node's system clock the cluster's time");
        self.save()
    }

    /// Stores a checked time, if it has changed.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self) -> io::Result<()> {
        let Some(mut file) = self.file.as_ref().map(lock) else { return Ok(()) };
        let keeper = lock(&self.keeper);
        let saved = keeper.is_checked().then(|| keeper.saved(self.uptime_us()));
        drop(keeper);
        saved.map_or(Ok(()), |saved| file.store(saved))
    }

    /// The result of the last step.
    pub fn status(&self) -> ClockStatus {
        lock(&self.keeper).status()
    }

    /// See [`Timekeeper::is_checked`].
    pub fn is_checked(&self) -> bool {
        lock(&self.keeper).is_checked()
    }

    pub(crate) fn holds_expiry(&self) -> bool {
        self.holds_expiry.load(Acquire)
    }

    pub(crate) fn are_stamps_ahead(&self) -> bool {
        self.are_stamps_ahead.load(Relaxed)
    }
}

/// What is wrong with the clock and what to do about it, for the log and `trefoil status`.
#[must_use]
pub fn problem(status: ClockStatus) -> Option<(String, &'static str)> {
    Some(match status.state {
        ClockState::Ok => return None,
        ClockState::SystemClockOff => {
            let side = if status.system_ahead_ms > 0 { "ahead of" } else { "behind" };
            let lead = span(status.system_ahead_ms);
            (
                format!("the system clock is {lead} {side} the time in use, and is ignored"),
                "correct it, or if it is right, run REPLICATION ACCEPT-CLOCK $(date +%s) on this node",
            )
        }
        ClockState::Unchecked | ClockState::Disputed => {
            let cause = match status.state {
                ClockState::Unchecked => "too few peers have confirmed the time",
                _ => "a peer runs on a different time",
            };
            let effect = if status.holds_expiry { ", so expired keys are not freed" } else { "" };
            (
                format!("{cause}{effect}"),
                "start the missing nodes and correct the clocks, or run REPLICATION ACCEPT-CLOCK \
                 $(date +%s) on a node whose clock is right",
            )
        }
        ClockState::StampsAhead => {
            let lead = span(status.stamps_ahead_ms.cast_signed());
            (
                format!("the log's timestamps are {lead} in the future, so writes are refused"),
                "run REPLICATION ACCEPT-CLOCK $(date +%s) on a node whose clock is right",
            )
        }
    })
}

fn span(ms: i64) -> String {
    format!("{:.1} s", ms.unsigned_abs() as f64 / 1_000.0)
}
