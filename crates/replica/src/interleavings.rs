//! Tests the synchronization between workers under many thread interleavings. Run with
//! `cargo xtask test --only shuttle`.
//!
//! A lost wakeup shows as a deadlock, which shuttle reports. Each test's comment names the bugs
//! that make it fail.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize as Counter;
use std::sync::atomic::Ordering::SeqCst;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::sync::{Condvar, Mutex};
use shuttle::{Config, Runner, thread};
use trefoil_clock::{Hlc, Lsn};
use trefoil_config::settings::Fsync;
use trefoil_store::record::{LogBatch, Run, Stamp};

use crate::exclusive::{ExclusiveGate, GateHandle, Wake};
use crate::storage::wal::LogQueue;

/// Schedules to explore per test and strategy. `cargo xtask soak` raises it.
pub(crate) fn interleavings() -> usize {
    std::env::var("TREFOIL_INTERLEAVINGS").map_or(4_000, |text| text.parse().expect("a number"))
}

/// Explores a test that builds a replica. That is slow, so it gets one in `share` of the schedules.
pub(crate) fn explore_replica(share: usize, check: fn()) {
    let mut config = Config::new();
    // Building a replica overflows the default stack.
    config.stack_size = 1 << 20;
    Runner::new(RandomScheduler::new(interleavings() / share), config.clone()).run(check);
    Runner::new(PctScheduler::new(3, interleavings() / share), config).run(check);
}

/// Lets a worker sleep and be woken, like the server's mailboxes.
#[derive(Default)]
pub(crate) struct Bell {
    rung: Mutex<bool>,
    ringing: Condvar,
}

impl Bell {
    pub(crate) fn ring(&self) {
        *self.rung.lock().expect("no panic") = true;
        self.ringing.notify_one();
    }

    pub(crate) fn wait(&self) {
        let mut rung = self.rung.lock().expect("no panic");
        while !*rung {
            rung = self.ringing.wait(rung).expect("no panic");
        }
        *rung = false;
    }
}

/// Workers that share a gate, with independent counters to check its exclusion.
struct Workers {
    gate: ExclusiveGate,
    bells: Vec<Bell>,
    inside: Counter,
    alone: Counter,
}

#[derive(Clone, Copy, PartialEq)]
enum Job {
    Together,
    Alone,
}

impl Workers {
    fn new(count: usize) -> Arc<Workers> {
        Arc::new(Workers {
            gate: ExclusiveGate::new(count),
            bells: (0..count).map(|_| Bell::default()).collect(),
            inside: Counter::new(0),
            alone: Counter::new(0),
        })
    }

    /// A worker with one connection. Runs turns until all its commands have run.
    fn run(&self, worker: usize, jobs: &[Job]) {
        let mut pass = GateHandle::new(worker);
        let mut left = jobs;
        loop {
            pass.begin(&self.gate);
            while let [job, rest @ ..] = left
                && self.attempt(&mut pass, *job)
            {
                left = rest;
            }
            self.wake(pass.end(&self.gate));
            if left.is_empty() {
                return;
            }
            self.bells[worker].wait();
        }
    }

    fn attempt(&self, pass: &mut GateHandle, job: Job) -> bool {
        match job {
            Job::Together if pass.is_inside() => {
                self.inside.fetch_add(1, SeqCst);
                assert_eq!(self.alone.load(SeqCst), 0, "shared access overlaps exclusive access");
                thread::yield_now();
                assert_eq!(self.alone.load(SeqCst), 0, "shared access overlaps exclusive access");
                self.inside.fetch_sub(1, SeqCst);
                true
            }
            Job::Together => false,
            Job::Alone => {
                if !pass.try_exclusive(&self.gate) {
                    return false;
                }
                assert_eq!(self.alone.fetch_add(1, SeqCst), 0, "two threads have exclusive access");
                assert_eq!(self.inside.load(SeqCst), 0, "exclusive access overlaps shared access");
                thread::yield_now();
                assert_eq!(self.inside.load(SeqCst), 0, "exclusive access overlaps shared access");
                self.alone.fetch_sub(1, SeqCst);
                pass.leave_exclusive(&self.gate);
                true
            }
        }
    }

    fn wake(&self, wake: Wake) {
        match wake {
            Wake::None => {}
            Wake::One(worker) => self.bells[worker].ring(),
            Wake::All => self.bells.iter().for_each(Bell::ring),
        }
    }
}

/// Fails if a refused `GateHandle::enter` omits the store of `false` or the wakeup (a claimant that
/// briefly saw the worker inside then sleeps forever), if `GateHandle::leave` omits the wakeup, if
/// `give_up` omits `Wake::All`, or if `claim` checks only its own slot.
#[test]
fn shuttle_the_gate_is_exclusive_and_never_deadlocks() {
    let check = || {
        let workers = Workers::new(3);
        let plans = [
            [Job::Together, Job::Alone, Job::Together],
            [Job::Alone, Job::Together, Job::Alone],
            [Job::Together, Job::Together, Job::Together],
        ];
        let threads: Vec<_> = (0..3)
            .map(|worker| {
                let workers = Arc::clone(&workers);
                thread::spawn(move || workers.run(worker, &plans[worker]))
            })
            .collect();
        for thread in threads {
            thread.join().expect("no assertion failed");
        }
    };
    shuttle::check_random(check, interleavings());
    shuttle::check_pct(check, interleavings(), 3);
}

/// One worker claims the gate, and `then` closes its connection. The other must not stay locked
/// out.
fn claim_and_close(then: fn(&Workers, &mut GateHandle)) {
    shuttle::check_random(
        move || {
            let workers = Workers::new(2);
            let other = {
                let workers = Arc::clone(&workers);
                thread::spawn(move || workers.run(1, &[Job::Together, Job::Alone, Job::Together]))
            };
            let mut pass = GateHandle::new(0);
            pass.begin(&workers.gate);
            if pass.try_exclusive(&workers.gate) {
                pass.leave_exclusive(&workers.gate);
            }
            workers.wake(pass.end(&workers.gate));
            then(&workers, &mut pass);
            other.join().expect("it was not kept out");
        },
        interleavings(),
    );
}

/// Fails if `abandon` does not release the claim.
#[test]
fn shuttle_a_claim_dies_with_its_connection() {
    claim_and_close(|workers, pass| workers.wake(pass.abandon(&workers.gate)));
}

/// Fails if `end` keeps a claim that no command needed during the turn.
#[test]
fn shuttle_a_claim_that_is_not_retried_is_released() {
    claim_and_close(|workers, pass| {
        pass.begin(&workers.gate);
        workers.wake(pass.end(&workers.gate));
    });
}

fn batch(lsn: u64) -> LogBatch {
    let base = Stamp { lsn: Lsn(lsn), hlc: Hlc(lsn) };
    LogBatch { runs: vec![Run { base, count: 1, start: 0, len: 1 }], bytes: vec![1] }
}

/// Fails if `push` reads `waits` before queueing its batch, or never notifies.
#[test]
fn shuttle_the_log_thread_gets_every_batch() {
    let check = || {
        let queue = Arc::new(LogQueue::new(Fsync::Everysec, Lsn::ZERO));
        let workers: Vec<_> = [1, 3]
            .into_iter()
            .map(|first| {
                let queue = Arc::clone(&queue);
                thread::spawn(move || {
                    for lsn in [first, first + 1] {
                        let spare = queue.push(batch(lsn));
                        assert!(spare.runs.is_empty() && spare.bytes.is_empty());
                    }
                })
            })
            .collect();
        let mut lsns = Vec::new();
        while lsns.len() < 4 {
            queue.wait(None);
            let taken = queue.take();
            lsns.extend(taken.batches.iter().map(|batch| batch.runs[0].base.lsn.0));
            queue.give_back(taken.batches.into_iter());
        }
        for worker in workers {
            worker.join().expect("no panic");
        }
        assert_eq!(queue.bytes(), 0);
        let of = |worker: std::ops::RangeInclusive<u64>| {
            lsns.iter().copied().filter(|lsn| worker.contains(lsn)).collect::<Vec<_>>()
        };
        assert_eq!((of(1..=2), of(3..=4)), (vec![1, 2], vec![3, 4]));
    };
    shuttle::check_random(check, interleavings());
}
