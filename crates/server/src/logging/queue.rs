//! The bounded queue between the threads that log and the one thread that writes to an output.
//!
//! Its lock is never held during I/O, so an output that blocks stops only its own writer.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use trefoil_replica::sync::lock;
use trefoil_telemetry::server_log::OutputProgress;

/// Further lines are dropped while this many bytes wait.
const BYTES_MAX: usize = 1 << 20;
/// Nothing waits any longer for an output that has spent this long on one entry.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for an output that is slow, but makes progress.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Work for the writer.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Entry {
    Line(String),
    /// This many lines were dropped here.
    Gap(u64),
    /// Open the file, or open it again after log rotation.
    Open,
}

#[derive(Default)]
struct State {
    entries: VecDeque<Entry>,
    /// The size of the lines in `entries`.
    bytes: usize,
    /// When the writer took the entry that it is working on.
    busy_since: Option<Instant>,
}

pub(super) struct Queue {
    state: Mutex<State>,
    on_queued: Condvar,
    on_finished: Condvar,
    /// `queued` and `finished` change only under the lock.
    pub(super) progress: &'static OutputProgress,
}

impl Queue {
    pub(super) fn new(progress: &'static OutputProgress) -> Queue {
        let (on_queued, on_finished) = Default::default();
        Queue { state: Mutex::default(), on_queued, on_finished, progress }
    }

    /// Queues a line, or drops it if the queue is full.
    pub(super) fn push(&self, line: String) {
        let mut state = lock(&self.state);
        // A slow output then gets a few long gaps, instead of one after every line.
        let is_dropping = matches!(state.entries.back(), Some(Entry::Gap(_)));
        self.push_below(&mut state, if is_dropping { BYTES_MAX / 2 } else { BYTES_MAX }, line);
    }

    /// Queues the report of a panic or a fatal error, for which a full queue has room in reserve.
    pub(super) fn push_fatal(&self, line: String) {
        self.push_below(&mut lock(&self.state), 2 * BYTES_MAX, line);
    }

    pub(super) fn request_open(&self) {
        let mut state = lock(&self.state);
        if !state.entries.contains(&Entry::Open) {
            self.append(&mut state, Entry::Open);
        }
    }

    fn push_below(&self, state: &mut State, bytes_max: usize, line: String) {
        if state.bytes < bytes_max {
            state.bytes += line.len();
            return self.append(state, Entry::Line(line));
        }
        self.progress.overflowed.fetch_add(1, Relaxed);
        self.progress.dropped.fetch_add(1, Relaxed);
        match state.entries.back_mut() {
            Some(Entry::Gap(lines)) => *lines += 1,
            _ => self.append(state, Entry::Gap(1)),
        }
    }

    fn append(&self, state: &mut State, entry: Entry) {
        state.entries.push_back(entry);
        self.progress.queued.fetch_add(1, Relaxed);
        self.on_queued.notify_one();
    }

    /// Marks the previous entry as finished, and waits for the next. Only the writer calls this.
    pub(super) fn next(&self) -> Entry {
        let mut state = lock(&self.state);
        if state.busy_since.take().is_some() {
            self.progress.finished.fetch_add(1, Relaxed);
            self.on_finished.notify_all();
        }
        loop {
            if let Some(entry) = state.entries.pop_front() {
                if let Entry::Line(line) = &entry {
                    state.bytes -= line.len();
                }
                state.busy_since = Some(Instant::now());
                return entry;
            }
            state = self.on_queued.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Waits until the entries queued so far are written, unless the output is blocked or too slow.
    pub(super) fn flush(&self) {
        let mut state = lock(&self.state);
        let (end, begun) = (self.progress.queued.load(Relaxed), Instant::now());
        while self.progress.finished.load(Relaxed) < end {
            let busy = state.busy_since.map_or(Duration::ZERO, |since| since.elapsed());
            let left = FLUSH_TIMEOUT.saturating_sub(begun.elapsed());
            let left = left.min(STALL_TIMEOUT.saturating_sub(busy));
            if left.is_zero() {
                return;
            }
            let waited = self.on_finished.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_output_loses_only_the_lines_that_its_gap_counts() {
        static PROGRESS: OutputProgress = OutputProgress::new();
        let (queue, line) = (Queue::new(&PROGRESS), "x".repeat(BYTES_MAX / 4));
        (0..7).for_each(|_| queue.push(line.clone()));
        assert_eq!(queue.next(), Entry::Line(line.clone()));
        queue.push("dropped, because the queue is still more than half full".into());
        queue.push_fatal("panic".into());
        lock(&queue.state).busy_since = Instant::now().checked_sub(STALL_TIMEOUT);
        queue.flush();
        (0..3).for_each(|_| assert_eq!(queue.next(), Entry::Line(line.clone())));
        queue.push("later".into());
        let rest = [Entry::Gap(4), Entry::Line("panic".into()), Entry::Line("later".into())];
        assert_eq!([(); 3].map(|()| queue.next()), rest);
        assert_eq!(PROGRESS.dropped.load(Relaxed), 4);
    }
}
