//! The threads of the changes feed: one for each CHANGES command, and one for each slot with INTO.
//!
//! They share one place in the schedule. A process without such threads never uses it.

mod host;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use trefoil_node::changes::{JobDriver, SlotDriver, Wait};
use trefoil_node::mail::{Address, Mail};
use trefoil_node::node::Node;
use trefoil_node::session::change_reads::{Job, JobQueue};
use trefoil_node::worker::install_change_readers;
use trefoil_replica::feed::changes::FeedError;

use super::clock::uptime_ms;
use super::{Host, Thread, World};
use host::{Resources, SimulatedHost};

/// A driver that does not ask to wait is preempted after this many steps.
const STEPS_PER_TURN: usize = 8;
/// A reader keeps the log after a new cursor until its connection closes, which takes this long.
const LINGER: Duration = Duration::from_secs(1);

thread_local! {
    /// The jobs that the running worker has submitted in this step, with their connections.
    static SUBMITTED: RefCell<Vec<(Arc<Job>, Address)>> = const { RefCell::new(Vec::new()) };
}

fn now() -> Duration {
    Duration::from_millis(uptime_ms())
}

/// Lets the nodes on this thread serve CHANGES.
pub(super) fn install() {
    install_change_readers(start_reader);
    SUBMITTED.take();
}

/// Takes one job and closes the queue, as a reader does that has been idle.
fn start_reader(_: &Arc<Node>, queue: &Arc<JobQueue>, client: Address) -> Result<(), FeedError> {
    while let Some(job) = queue.next(Duration::ZERO) {
        SUBMITTED.with_borrow_mut(|jobs| jobs.push((job, client)));
    }
    Ok(())
}

/// The running drivers of one process.
#[derive(Default)]
pub(super) struct FeedThreads(Vec<FeedThread>);

struct FeedThread {
    driver: Driver,
    resources: Resources,
}

enum Driver {
    Job(Box<JobDriver>, Address),
    /// The driver of the slot with this id.
    Slot(SlotDriver, u64),
    /// A job has ended, and its thread keeps its readers until this time.
    Idle(Duration),
}

impl FeedThreads {
    /// Starts the threads that a worker's step has asked for. Returns whether there are any.
    pub(super) fn start_new(&mut self, node: &Arc<Node>, worker: Thread) -> bool {
        let before = self.0.len();
        for (job, client) in SUBMITTED.take() {
            self.start(Driver::Job(Box::new(JobDriver::new(Arc::clone(node), job)), client));
        }
        let slots = (worker == Thread::FirstWorker).then(|| node.replica.change_slots());
        for slot in slots.iter().flat_map(|slots| slots.iter()) {
            let is_own =
                |it: &FeedThread| matches!(it.driver, Driver::Slot(_, id) if id == slot.id);
            if !self.0.iter().any(is_own)
                && let Some(it) = SlotDriver::new(node, slot, now())
            {
                self.start(Driver::Slot(it, slot.id));
            }
        }
        self.0.len() > before
    }

    fn start(&mut self, driver: Driver) {
        self.0.push(FeedThread { driver, resources: Resources::default() });
    }
}

impl FeedThread {
    /// Runs until the driver waits, and returns the time of its next step unless it has ended.
    fn run(&mut self, world: &World, host: Host) -> Option<u64> {
        let surroundings = &mut SimulatedHost::new(world, host, &mut self.resources);
        for _ in 0..STEPS_PER_TURN {
            let wait = match &mut self.driver {
                Driver::Job(driver, _) => driver.step(surroundings),
                Driver::Slot(driver, _) => driver.step(surroundings),
                Driver::Idle(until) => (now() < *until).then_some(Wait::Until(*until)),
            };
            let (Wait::Until(time) | Wait::Socket(time)) = wait?;
            let at_ms = time.as_micros().div_ceil(1_000) as u64;
            if at_ms > uptime_ms() {
                return Some(at_ms);
            }
        }
        Some(uptime_ms() + 1)
    }
}

impl World {
    /// Runs the feed's threads of a process, and returns the time of their next step.
    pub(super) fn run_changes(&mut self, host: Host) -> Option<u64> {
        let process = self.machines[host].process.as_mut()?;
        let (node, mut threads) =
            (Arc::clone(&process.node), std::mem::take(&mut process.feed_threads));
        let mut next_ms = Vec::new();
        threads.0.retain_mut(|thread| {
            if thread.resources.is_new() {
                thread.resources.seed(self.now ^ self.trace.hash);
                if let Driver::Slot(..) = thread.driver {
                    self.coverage.note("into: appenders started");
                    self.trace(format_args!("n{host} starts an appender"));
                }
            }
            let mut at_ms = thread.run(self, host);
            if let (None, Driver::Job(_, client)) = (at_ms, &thread.driver) {
                node.post.post(client.worker, Mail::Wake);
                thread.driver = Driver::Idle(now() + LINGER);
                at_ms = thread.run(self, host);
            }
            if let Driver::Slot(_, id) = thread.driver
                && let Some(error) = thread.resources.new_error(node.slot_errors.get(id))
            {
                self.coverage.note("into: failed attempts");
                self.trace(format_args!("n{host}'s appender fails: {error}"));
            }
            next_ms.extend(at_ms);
            at_ms.is_some()
        });
        self.machines[host].process.as_mut()?.feed_threads = threads;
        next_ms.into_iter().min()
    }
}
