//! Tests the synchronization between workers under many thread interleavings. Run them with
//! `cargo xtask test --only shuttle`.
//!
//! A lost wake-up appears as a deadlock, which shuttle reports. Each test's comment names a change
//! to the code that makes it fail.

use std::net::SocketAddr;
use std::sync::Arc;

use shuttle::sync::{Condvar, Mutex};
use shuttle::thread;
use trefoil_clock::Lsn;
use trefoil_commands::Wait;
use trefoil_replica::feed::outbox::Kind;
use trefoil_store::Kind as ValueKind;
use trefoil_wire::resp::SharedBytes;
use trefoil_wire::{Args, Span};

use crate::clients::Clients;
use crate::mail::{Address, Mail, Post};
use crate::node::pubsub::Hub;
use crate::session::{Restrictions, Session};
use crate::table::TABLE;
use crate::waiters::{Answer, Next, Request, State, Waiter, Waiters};

/// Schedules to explore per test and strategy. `cargo xtask soak` raises it.
pub(crate) fn interleavings() -> usize {
    std::env::var("TREFOIL_INTERLEAVINGS").map_or(4_000, |text| text.parse().expect("a number"))
}

/// Models how the server's mailboxes put a worker to sleep and wake it.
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

/// Fails if `Hub::publish` releases the shard's lock before it has sent to all subscribers.
#[test]
fn shuttle_all_subscribers_see_one_order() {
    let check = || {
        let (hub, boxes) = (Arc::new(Hub::default()), Arc::new(Boxes::default()));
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

/// Models two keys with their stripe locks, and clients that block on both.
#[derive(Default)]
struct Stock {
    keys: [Mutex<Vec<u8>>; 2],
    waiters: Waiters,
    bells: [Bell; 2],
}

const NAMES: [&[u8]; 2] = [b"a", b"b"];
const FOR_EVER: Wait = Wait { kind: ValueKind::List, timeout_ms: None };

impl Stock {
    /// Puts a value into a key and serves its blocked clients.
    fn put(&self, at: usize, value: u8) {
        let mut values = self.keys[at].lock().expect("no panic");
        values.push(value);
        while !values.is_empty()
            && let Next::Claimed(waiter) =
                self.waiters.claim_next((0, NAMES[at]), ValueKind::List, |_| true)
        {
            let reply = vec![values.remove(0)];
            let took = std::time::Duration::ZERO;
            waiter.answer(Answer {
                reply,
                depends_on: Lsn::ZERO,
                role_generation: 0,
                corrections: 0,
                took,
            });
            self.bells[waiter.address.worker as usize].ring();
        }
    }

    /// Pops a value from either key, or blocks. Returns `None` on a timeout.
    fn take(&self, worker: usize, waits_forever: bool) -> Option<u8> {
        let end = SocketAddr::from(([127, 0, 0, 1], 1));
        let record = Clients::default().register((worker as u32, 0), end, end, 0);
        let session = Session::new(record, Restrictions::default());
        let spans = [(0, 5), (5, 1), (6, 1), (7, 1)].map(|(start, len)| Span { start, len });
        crate::worker::install_commands(std::iter::empty(), &[]);
        let entry = TABLE.find(b"blpop").expect("it is in the table");
        let request = Request::new(entry, Args::new(b"blpopab0", &spans));
        let waiter = Arc::new(Waiter::new(
            (session.address, session.db, session.protocol),
            request,
            FOR_EVER,
        ));
        let mut keys = self.keys.each_ref().map(|key| key.lock().expect("no panic"));
        if let Some(values) = keys.iter_mut().find(|values| !values.is_empty()) {
            return Some(values.remove(0));
        }
        self.waiters.add(&waiter);
        drop(keys);
        if !waits_forever && waiter.claim(State::TimedOut) {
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

/// Fails if `Waiter::claim` loads and stores in two steps (a value is lost, or popped for a client
/// that has left), or if a client is registered after its keys are unlocked (it never wakes).
#[test]
fn shuttle_a_blocked_client_is_served_once_and_nothing_is_lost() {
    let check = || {
        let stock = Arc::new(Stock::default());
        let takers: Vec<_> = [true, false]
            .into_iter()
            .enumerate()
            .map(|(worker, waits_forever)| {
                let stock = Arc::clone(&stock);
                thread::spawn(move || stock.take(worker, waits_forever))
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
        assert!(!values.is_empty(), "the client without a timeout is served");
        for key in &stock.keys {
            values.append(&mut key.lock().expect("no panic"));
        }
        values.sort_unstable();
        assert_eq!(values, [0, 1]);
    };
    shuttle::check_random(check, interleavings());
    shuttle::check_pct(check, interleavings(), 3);
}
