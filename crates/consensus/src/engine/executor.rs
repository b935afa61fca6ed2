//! A single-threaded executor with a clock that its owner sets.
//!
//! Ready tasks run in the order in which they were spawned, whatever the order of their wake-ups,
//! which makes a run deterministic. The thread-local values only have meaning during
//! [`Executor::run`], so many executors can share a thread.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};

const NEVER: u64 = u64::MAX;

thread_local! {
    static NOW_MS: Cell<u64> = const { Cell::new(0) };
    /// The earliest timer that the running task has polled.
    static TIMER_MS: Cell<u64> = const { Cell::new(NEVER) };
    static SPAWNED: RefCell<Vec<Task>> = const { RefCell::new(Vec::new()) };
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    woken: Arc<Woken>,
    waker: Waker,
    timer_ms: u64,
}

impl Task {
    fn new(future: Pin<Box<dyn Future<Output = ()>>>) -> Task {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        Task { future, waker: Waker::from(Arc::clone(&woken)), woken, timer_ms: NEVER }
    }

    fn poll(&mut self) -> Poll<()> {
        self.woken.0.store(false, Relaxed);
        let result = self.future.as_mut().poll(&mut Context::from_waker(&self.waker));
        self.timer_ms = TIMER_MS.replace(NEVER);
        result
    }
}

/// Owns a set of tasks. Dropping it cancels them.
#[derive(Default)]
pub(super) struct Executor {
    tasks: Vec<Task>,
    deadline_ms: Option<u64>,
}

impl Executor {
    pub(super) fn spawn(&mut self, future: impl Future<Output = ()> + 'static) {
        self.tasks.push(Task::new(Box::pin(future)));
    }

    /// Polls tasks until all of them wait. Returns whether any task ran.
    pub(super) fn run(&mut self, now_ms: u64) -> bool {
        NOW_MS.set(now_ms);
        // A task of another executor may have panicked and left these behind.
        TIMER_MS.set(NEVER);
        SPAWNED.with_borrow_mut(Vec::clear);
        let is_ready = |task: &Task| task.timer_ms <= now_ms || task.woken.0.load(Relaxed);
        let mut has_run = false;
        while self.tasks.iter().any(is_ready) {
            has_run = true;
            self.tasks.retain_mut(|task| !is_ready(task) || task.poll().is_pending());
            SPAWNED.with_borrow_mut(|spawned| self.tasks.append(spawned));
        }
        self.deadline_ms =
            self.tasks.iter().map(|task| task.timer_ms).min().filter(|&ms| ms < NEVER);
        has_run
    }

    /// When the next timer expires.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.deadline_ms
    }

    /// Runs until `future` completes. The clock jumps to the next timer whenever all tasks wait.
    pub(super) fn block_on<T>(&mut self, mut now_ms: u64, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        self.run(now_ms);
        loop {
            let result = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            let timer_ms = TIMER_MS.replace(NEVER);
            SPAWNED.with_borrow_mut(|spawned| self.tasks.append(spawned));
            if let Poll::Ready(output) = result {
                return output;
            }
            if !self.run(now_ms) {
                now_ms = timer_ms.min(self.deadline_ms.unwrap_or(NEVER));
                assert!(now_ms < NEVER, "deadlock: no task is ready and no timer is set");
                self.run(now_ms);
            }
        }
    }
}

/// The running executor's time.
pub(super) fn now_ms() -> u64 {
    NOW_MS.get()
}

/// Adds a task to the running executor.
pub(super) fn spawn(future: impl Future<Output = ()> + 'static) {
    let task = Task::new(Box::pin(future));
    SPAWNED.with_borrow_mut(|spawned| spawned.push(task));
}

/// Ready from `at_ms` on. The timer is forgotten unless the task polls it every time it runs.
pub(super) fn poll_timer(at_ms: u64) -> Poll<()> {
    if at_ms <= now_ms() {
        return Poll::Ready(());
    }
    TIMER_MS.set(TIMER_MS.get().min(at_ms));
    Poll::Pending
}
