//! Tests the applier and a worker under many thread interleavings. See [`crate::interleavings`].

use std::sync::Arc;

use shuttle::thread;
use trefoil_clock::{Epoch, Hlc, Lsn};
use trefoil_store::record::{Effect, Stamp};

use super::*;
use crate::host::Host;
use crate::interleavings::{Bell, explore_replica};
use crate::storage::wal::{Received, ReceivedRun};

impl Host for Arc<Bell> {
    fn wake_worker(&self, _worker: usize) {
        self.ring();
    }

    fn wake_waiting(&self) {
        self.ring();
    }
}

fn replica() -> (Arc<Replica>, Arc<Bell>) {
    let bell = Arc::new(Bell::default());
    (Replica::for_tests(Arc::clone(&bell)), bell)
}

/// A message with one record.
fn message(lsn: u64, effect: &Effect<'_>) -> Arc<Received> {
    let mut effects = Vec::new();
    effect.encode(&mut effects);
    let bytes = [&[effects.len() as u8 + 1, 0][..], &effects].concat();
    let base = Stamp { lsn: Lsn(lsn), hlc: Hlc(lsn) };
    let run = ReceivedRun { epoch: Epoch(1), base, count: 1, range: 0..bytes.len() };
    Arc::new(Received { runs: vec![run], bytes })
}

fn put(lsn: u64) -> Arc<Received> {
    let (key, value) = (&b"k"[..], &b"v"[..]);
    message(
        lsn,
        &Effect::PutString {
            table: 0,
            key,
            value,
            deadline: None,
            raw: false,
            creates: false,
            item: None,
        },
    )
}

fn flush(lsn: u64) -> Arc<Received> {
    message(lsn, &Effect::Flush { table: 0 })
}

fn start(replica: &Arc<Replica>, bell: &Arc<Bell>) -> thread::JoinHandle<()> {
    let bell = Arc::clone(bell);
    let mut applier = Applier::new(Arc::clone(replica), Box::new(move || bell.ring()));
    thread::spawn(move || applier.run().expect("good records"))
}

/// An operation that a connection waits for.
#[derive(Clone, Copy, PartialEq)]
enum Job {
    BeAlone,
    /// Waits until this record is applied.
    ReadBehind(Lsn),
}

/// A worker with one connection. Runs turns until its jobs are done, and sleeps between them.
fn work(replica: &Replica, bell: &Bell, jobs: &[Job]) {
    let (mut pass, mut left) = (GateHandle::new(0), jobs);
    loop {
        pass.begin(&replica.exclusive);
        while let [job, rest @ ..] = left {
            let done = match *job {
                Job::ReadBehind(wanted) => replica.applier.applied() >= wanted,
                Job::BeAlone => {
                    let alone = pass.try_exclusive(&replica.exclusive);
                    if alone {
                        pass.leave_exclusive(&replica.exclusive);
                    }
                    alone
                }
            };
            if !done {
                break;
            }
            left = rest;
        }
        replica.wake(pass.end(&replica.exclusive));
        if left.is_empty() {
            return;
        }
        bell.wait();
    }
}

/// Fails if `push` or `set_commit` does not notify, if `wait` loses a wakeup, if `step` drops the
/// gate's wakeups, or if `tell` skips the callback after the last slice.
#[test]
fn shuttle_committed_records_are_applied_and_wake_a_parked_reader() {
    let check = || {
        let (replica, bell) = replica();
        let applier = start(&replica, &bell);
        let receiver = {
            let replica = Arc::clone(&replica);
            thread::spawn(move || {
                replica.applier.push(put(1));
                replica.applier.set_commit(Lsn(2));
                replica.applier.push(flush(2));
            })
        };
        work(&replica, &bell, &[Job::BeAlone, Job::ReadBehind(Lsn(2))]);
        replica.applier.push(put(3));
        replica.applier.set_commit(Lsn(3));
        work(&replica, &bell, &[Job::ReadBehind(Lsn(3))]);
        receiver.join().expect("no panic");
        replica.applier.stop();
        applier.join().expect("no panic");
        assert_eq!((replica.keyspace.len(0), replica.applier.bytes()), (1, 0));
    };
    explore_replica(2, check);
}

/// Fails if `stand_in` runs beside the applier, if `apply_inline` drops the gate's wakeups or wakes
/// no reader, or if `pass_on` leaves a record to nobody.
#[test]
fn shuttle_the_peer_thread_and_the_applier_take_turns() {
    let check = || {
        let (replica, bell) = replica();
        let applier = start(&replica, &bell);
        let receiver = {
            let replica = Arc::clone(&replica);
            thread::spawn(move || {
                let mut gate = replica.gate_handle(crate::exclusive::Seat::Peers);
                for (lsn, message) in (1..).map(Lsn).zip([put(1), flush(2), put(3), put(4)]) {
                    replica.applier.put(message);
                    replica.applier.put_commit(lsn);
                    apply_inline(&replica, &mut gate);
                    replica.applier.pass_on();
                }
            })
        };
        work(&replica, &bell, &[Job::BeAlone, Job::ReadBehind(Lsn(4))]);
        receiver.join().expect("no panic");
        replica.applier.stop();
        applier.join().expect("no panic");
        assert_eq!((replica.keyspace.len(0), replica.applier.bytes()), (1, 0));
    };
    explore_replica(2, check);
}

/// Fails if `pause`, `disengage` or `resume` does not notify, if `wait` keeps sleeping with a claim
/// while paused, or if `end` keeps the claim.
#[test]
fn shuttle_a_paused_applier_releases_the_gate() {
    let check = || {
        let (replica, bell) = replica();
        let applier = start(&replica, &bell);
        replica.applier.push(flush(1));
        let loader = {
            let replica = Arc::clone(&replica);
            thread::spawn(move || reload_data(&replica))
        };
        work(&replica, &bell, &[Job::ReadBehind(Lsn(2))]);
        loader.join().expect("no panic");
        replica.applier.stop();
        applier.join().expect("no panic");
        assert_eq!(replica.keyspace.len(0), 1);
    };
    explore_replica(2, check);
}

/// A worker that pauses the applier from inside the gate, so that its record can't be applied.
fn reload_data(replica: &Replica) {
    let mut pass = GateHandle::new(1);
    pass.begin(&replica.exclusive);
    assert!(pass.is_inside(), "the gate is not claimed");
    replica.applier.set_commit(Lsn(1));
    replica.applier.pause();
    assert_eq!(replica.applier.applied(), Lsn::ZERO, "the applier cannot get exclusive access");
    replica.wake(pass.end(&replica.exclusive));
    pass.begin(&replica.exclusive);
    assert!(pass.is_inside(), "the applier has released its claim");
    replica.wake(pass.end(&replica.exclusive));
    replica.applier.clear(Lsn(1));
    replica.applier.push(put(2));
    replica.applier.set_commit(Lsn(2));
    assert_eq!(replica.applier.applied(), Lsn(1), "it is paused");
    replica.applier.resume();
}
