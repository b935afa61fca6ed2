//! The protocols between workers under many interleavings: run by `cargo xtask test --only shuttle`.
//!
//! A lost wake-up shows as a deadlock, which shuttle reports. Each test says which line was broken to
//! see it fail.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize as Counter, Ordering::SeqCst};

use shuttle::sync::{Condvar, Mutex};
use shuttle::thread;
use trefoil_clock::{Hlc, Lsn};
use trefoil_commands::Wait;
use trefoil_store::Kind as ValueKind;
use trefoil_store::record::{LogBatch, Run, Stamp};
use trefoil_wire::resp::SharedBytes;
use trefoil_wire::{Args, Span};

use crate::clients::Clients;
use crate::exclusive::{ExclusiveGate, Pass, Wake};
use crate::log::{Fsync, LogQueue};
use crate::mail::{Address, Mail, Post};
use crate::pubsub::hub::{Hub, Kind};
use crate::session::{Restrictions, Session};
use crate::table::TABLE;
use crate::waiters::{Answer, Next, Request, State, Waiter, Waiters};

/// Schedules to explore per test and strategy. `cargo xtask soak` raises it.
pub(crate) fn interleavings() -> usize {
    std::env::var("TREFOIL_INTERLEAVINGS").map_or(4_000, |text| text.parse().expect("a number"))
}

/// How a worker sleeps and is woken, as the shell's mailboxes do it.
#[derive(Default)]
struct Bell {
    rung: Mutex<bool>,
    ringing: Condvar,
}

impl Bell {
    fn ring(&self) {
        *self.rung.lock().expect("no panic") = true;
        self.ringing.notify_one();
    }

    fn wait(&self) {
        let mut rung = self.rung.lock().expect("no panic");
        while !*rung {
            rung = self.ringing.wait(rung).expect("no panic");
        }
        *rung = false;
    }
}

/// Workers behind one gate, and what is known of them without it.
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

    /// A worker with one connection: turns until all its commands ran.
    fn run(&self, worker: usize, jobs: &[Job]) {
        let mut pass = Pass::new(worker);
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

    fn attempt(&self, pass: &mut Pass, job: Job) -> bool {
        match job {
            Job::Together if pass.is_inside() => {
                self.inside.fetch_add(1, SeqCst);
                assert_eq!(self.alone.load(SeqCst), 0, "together with one that is alone");
                thread::yield_now();
                assert_eq!(self.alone.load(SeqCst), 0, "together with one that is alone");
                self.inside.fetch_sub(1, SeqCst);
                true
            }
            Job::Together => false,
            Job::Alone => {
                if !pass.try_alone(&self.gate) {
                    return false;
                }
                assert_eq!(self.alone.fetch_add(1, SeqCst), 0, "two are alone");
                assert_eq!(self.inside.load(SeqCst), 0, "alone among others");
                thread::yield_now();
                assert_eq!(self.inside.load(SeqCst), 0, "alone among others");
                self.alone.fetch_sub(1, SeqCst);
                pass.leave_alone(&self.gate);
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

/// Fails without the store of `false` or without the wake in `Pass::enter`'s refused case (a
/// claimant saw the worker inside for a moment and sleeps for ever), without the wake in
/// `Pass::leave`, without `Wake::All` in `give_up`, and if `claim` looks only at its own seat.
#[test]
fn shuttle_alone_is_alone_and_nobody_waits_for_ever() {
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

/// One worker claims the gate, `then` its connection is closed; the other must not be kept out.
fn claim_and_close(then: fn(&Workers, &mut Pass)) {
    shuttle::check_random(
        move || {
            let workers = Workers::new(2);
            let other = {
                let workers = Arc::clone(&workers);
                thread::spawn(move || workers.run(1, &[Job::Together, Job::Alone, Job::Together]))
            };
            let mut pass = Pass::new(0);
            pass.begin(&workers.gate);
            if pass.try_alone(&workers.gate) {
                pass.leave_alone(&workers.gate);
            }
            workers.wake(pass.end(&workers.gate));
            then(&workers, &mut pass);
            other.join().expect("it was not kept out");
        },
        interleavings(),
    );
}

/// Fails if `abandon` does not give up.
#[test]
fn shuttle_a_claim_dies_with_its_connection() {
    claim_and_close(|workers, pass| workers.wake(pass.abandon(&workers.gate)));
}

/// Fails if `end` keeps a claim that nobody wanted in the turn.
#[test]
fn shuttle_a_claim_that_nobody_repeats_is_given_up() {
    claim_and_close(|workers, pass| {
        pass.begin(&workers.gate);
        workers.wake(pass.end(&workers.gate));
    });
}

#[derive(Default)]
struct Boxes([Mutex<Vec<SharedBytes>>; 2]);

impl Post for Boxes {
    fn post(&self, worker: u32, mail: Mail) {
        let Mail::Deliver(delivery) = mail else { return };
        self.0[worker as usize].lock().expect("no panic").push(delivery.body().clone());
    }
}

fn last_line(body: &SharedBytes) -> String {
    String::from_utf8_lossy(body).trim_end().rsplit('\n').next().unwrap_or_default().to_string()
}

/// Fails if `Hub::publish` drops the shard's lock before it has sent to all.
#[test]
fn shuttle_all_subscribers_see_one_order() {
    let check = || {
        let (hub, boxes) = (Arc::new(Hub::new()), Arc::new(Boxes::default()));
        hub.subscribe(Kind::Plain, b"x", Address { worker: 0, slot: 0, id: 1 });
        hub.subscribe_pattern(b"x*", Address { worker: 1, slot: 0, id: 2 });
        let publishers: Vec<_> = ["a", "b"]
            .into_iter()
            .map(|name| {
                let (hub, boxes) = (Arc::clone(&hub), Arc::clone(&boxes));
                thread::spawn(move || {
                    for i in 0..2 {
                        let payload = format!("{name}{i}");
                        hub.publish(&*boxes, Kind::Plain, (b"x", payload.as_bytes()), Lsn::ZERO);
                    }
                })
            })
            .collect();
        for publisher in publishers {
            publisher.join().expect("no panic");
        }
        let [one, other] = [0, 1].map(|worker| {
            let got = boxes.0[worker].lock().expect("no panic");
            got.iter().map(last_line).collect::<Vec<_>>()
        });
        assert_eq!(one, other);
        assert_eq!(one.len(), 4);
    };
    shuttle::check_random(check, interleavings());
}

fn batch(lsn: u64) -> LogBatch {
    let base = Stamp { lsn: Lsn(lsn), hlc: Hlc(lsn) };
    LogBatch { runs: vec![Run { base, count: 1, start: 0, len: 1 }], bytes: vec![1] }
}

/// Fails if `push` looks at `asleep` before it has queued its batch, and if it never notifies.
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

/// Two keys with their stripes' locks, and clients that wait for either.
#[derive(Default)]
struct Stock {
    keys: [Mutex<Vec<u8>>; 2],
    waiters: Waiters,
    bells: [Bell; 2],
}

const NAMES: [&[u8]; 2] = [b"a", b"b"];
const FOR_EVER: Wait = Wait { kind: ValueKind::List, timeout_ms: None };

impl Stock {
    /// Puts a value into a key, and serves who waits for it.
    fn put(&self, at: usize, value: u8) {
        let mut values = self.keys[at].lock().expect("no panic");
        values.push(value);
        while !values.is_empty()
            && let Next::Claimed(waiter) =
                self.waiters.claim_next((0, NAMES[at]), ValueKind::List, |_| true)
        {
            let reply = vec![values.remove(0)];
            waiter.answer(Answer { reply, depends_on: Lsn::ZERO, reign: 0 });
            self.bells[waiter.address.worker as usize].ring();
        }
    }

    /// Takes a value out of either key, or waits for one. None: its time was up.
    fn take(&self, worker: usize, is_patient: bool) -> Option<u8> {
        let end = SocketAddr::from(([127, 0, 0, 1], 1));
        let record = Clients::default().register((worker as u32, 0), end, end, 0);
        let session = Session::new(record, Restrictions::default());
        let spans = [(0, 5), (5, 1), (6, 1), (7, 1)].map(|(start, len)| Span { start, len });
        let entry = TABLE.find(b"blpop").expect("it is in the table");
        let request = Request::new(entry, Args::new(b"blpopab0", &spans));
        let waiter = Arc::new(Waiter::new(&session, request, FOR_EVER));
        let mut keys = self.keys.each_ref().map(|key| key.lock().expect("no panic"));
        if let Some(values) = keys.iter_mut().find(|values| !values.is_empty()) {
            return Some(values.remove(0));
        }
        self.waiters.add(&waiter);
        drop(keys);
        if !is_patient && waiter.claim(State::TimedOut) {
            self.waiters.remove(&waiter);
            return None;
        }
        loop {
            if let Some(answer) = waiter.take_answer() {
                self.waiters.remove(&waiter);
                return Some(answer.reply[0]);
            }
            self.bells[worker].wait();
        }
    }
}

/// Fails if `Waiter::claim` looks and stores in two steps (a value is lost, or taken for one who is gone), and if
/// a client is put among the waiters after it has let go of the keys (it sleeps for ever).
#[test]
fn shuttle_who_waits_is_served_once_and_nothing_is_lost() {
    let check = || {
        let stock = Arc::new(Stock::default());
        let takers: Vec<_> = [true, false]
            .into_iter()
            .enumerate()
            .map(|(worker, is_patient)| {
                let stock = Arc::clone(&stock);
                thread::spawn(move || stock.take(worker, is_patient))
            })
            .collect();
        let pushers: Vec<_> = [0, 1]
            .into_iter()
            .map(|at| {
                let stock = Arc::clone(&stock);
                thread::spawn(move || stock.put(at, at as u8))
            })
            .collect();
        for pusher in pushers {
            pusher.join().expect("no panic");
        }
        let taken = takers.into_iter().map(|taker| taker.join().expect("no panic"));
        let mut values: Vec<u8> = taken.flatten().collect();
        assert!(!values.is_empty(), "one waits for as long as it takes");
        for key in &stock.keys {
            values.append(&mut key.lock().expect("no panic"));
        }
        values.sort_unstable();
        assert_eq!(values, [0, 1]);
    };
    shuttle::check_random(check, interleavings());
    shuttle::check_pct(check, interleavings(), 3);
}
