//! The event loop, driven with an in-memory socket and a manual clock.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use trefoil_clock::{ClusterId, EpochTable, Hlc, Identity, Lsn, NodeId};
use trefoil_config::settings::{Fsync, Settings};
use trefoil_node::event_loop::{
    Endpoints, Environment, Event, EventLoop, LinkId, ListenerKind, Mailboxes, Message,
    ProcessHooks, Readiness, Socket, Token,
};
use trefoil_node::node::Node;
use trefoil_node::testing::START_MS;
use trefoil_node::worker::Worker;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replica::storage::wal::LogQueue;
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

#[derive(Default)]
struct Pipe {
    requests: Vec<u8>,
    replies: Vec<u8>,
    is_full: bool,
}

struct PipeSocket(Arc<Mutex<Pipe>>);

impl Socket for PipeSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let requests = std::mem::take(&mut self.0.lock().unwrap().requests);
        buffer[..requests.len()].copy_from_slice(&requests);
        if requests.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { Ok(requests.len()) }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut pipe = self.0.lock().unwrap();
        if pipe.is_full {
            return Err(ErrorKind::WouldBlock.into());
        }
        pipe.replies.extend_from_slice(bytes);
        Ok(bytes.len())
    }
}

#[derive(Clone, Default)]
struct Manual {
    now_ms: Arc<Mutex<u64>>,
    token: Arc<Mutex<Option<Token>>>,
}

impl Environment for Manual {
    fn wall_ms(&self) -> u64 {
        START_MS + *self.now_ms.lock().unwrap()
    }

    fn monotonic_ms(&self) -> u64 {
        *self.now_ms.lock().unwrap()
    }

    fn register(&mut self, token: Token, _: &mut dyn Socket) -> io::Result<()> {
        *self.token.lock().unwrap() = Some(token);
        Ok(())
    }

    fn dial(&mut self, _: NodeId, _: LinkId) {
        panic!("a leader forwards nothing");
    }
}

struct NoHooks;

impl ProcessHooks for NoHooks {}

/// A leader with one client. Its log is never written.
struct Fixture {
    event_loop: EventLoop,
    mailboxes: Arc<Mailboxes>,
    environment: Manual,
    pipe: Arc<Mutex<Pipe>>,
    wakes: Arc<AtomicUsize>,
}

impl Fixture {
    fn new() -> Fixture {
        crate::install_commands();
        let wakes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&wakes);
        let waker = Box::new(move || _ = counter.fetch_add(1, Relaxed));
        let mailboxes = Arc::new(Mailboxes::new(vec![waker], Box::new(NoHooks)));
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
        let keyspace = Keyspace::new(KeyHasher::new(42), sequencer, 2);
        let log = Arc::new(LogQueue::new(Fsync::Always, Lsn::ZERO));
        let history = (Identity { node: NodeId(1), cluster: ClusterId(2) }, EpochTable::default());
        let post = Arc::clone(&mailboxes);
        let node = Arc::new(Node::new(keyspace, log, history, 1, Settings::default(), post));
        node.replica.replication.set_role(Role::Leading);

        let (pipe, address) = (Arc::default(), ([127, 0, 0, 1], 1).into());
        let endpoints = Endpoints { kind: ListenerKind::Resp, peer: address, local: address };
        let accepted = Message::Accepted(Box::new(PipeSocket(Arc::clone(&pipe))), endpoints.into());
        mailboxes.of(node.client_counts.admit(1, |_| false).unwrap()).send(accepted);

        let (mut worker, environment) = (Worker::new(node, 0, 1), Manual::default());
        worker.executor.make_deterministic();
        let event_loop =
            EventLoop::new(worker, Arc::clone(&mailboxes), Box::new(environment.clone()));
        let mut fixture = Fixture { event_loop, mailboxes, environment, pipe, wakes };
        fixture.run_until_idle();
        fixture
    }

    /// Returns the timeout with which the loop has gone to sleep.
    fn run_until_idle(&mut self) -> Option<Duration> {
        let mut timeouts = (0..1_000).map(|_| {
            self.event_loop.step();
            self.event_loop.prepare_to_sleep()
        });
        timeouts.find(|it| *it != Some(Duration::ZERO)).expect("the loop goes to sleep")
    }

    fn report(&mut self, readiness: Readiness) -> Option<Duration> {
        let token = self.environment.token.lock().unwrap().expect("the client is registered");
        self.event_loop.on_event(Event::Ready(token, readiness));
        self.run_until_idle()
    }

    fn send(&mut self, request: &str) -> Option<Duration> {
        self.pipe.lock().unwrap().requests.extend_from_slice(request.as_bytes());
        self.report(Readiness { readable: true, ..Readiness::default() })
    }

    fn replies(&self) -> String {
        String::from_utf8(std::mem::take(&mut self.pipe.lock().unwrap().replies)).unwrap()
    }
}

#[test]
fn a_blocked_reply_is_sent_when_the_socket_is_reported_writable() {
    let mut fixture = Fixture::new();
    fixture.pipe.lock().unwrap().is_full = true;
    fixture.send("PI");
    fixture.send("NG\r\n");
    fixture.pipe.lock().unwrap().is_full = false;
    fixture.run_until_idle();
    assert_eq!(fixture.replies(), "");
    fixture.report(Readiness { writable: true, ..Readiness::default() });
    assert_eq!(fixture.replies(), "+PONG\r\n");
}

#[test]
fn a_blocking_command_times_out_on_the_clock_of_the_environment() {
    let mut fixture = Fixture::new();
    let timeout = fixture.send("BLPOP list 0.05\r\n").expect("the loop has a deadline");
    assert_eq!(fixture.replies(), "");
    *fixture.environment.now_ms.lock().unwrap() = timeout.as_millis() as u64;
    assert_eq!(fixture.run_until_idle(), None);
    assert_eq!(fixture.replies(), "*-1\r\n");
}

#[test]
fn an_idle_loop_is_woken_once_and_stops_in_one_turn() {
    let mut fixture = Fixture::new();
    let wakes = fixture.wakes.load(Relaxed);
    fixture.mailboxes.stop_all();
    fixture.mailboxes.stop_all();
    assert_eq!(fixture.wakes.load(Relaxed), wakes + 1);
    fixture.event_loop.on_event(Event::Wake);
    fixture.event_loop.step();
    assert!(fixture.event_loop.is_stopped());
}

#[test]
fn a_stopping_loop_waits_one_second_for_the_log() {
    let mut fixture = Fixture::new();
    fixture.send("SET key value\r\n");
    fixture.mailboxes.stop_all();
    for (now_ms, is_stopped) in [(0, false), (999, false), (1_000, true)] {
        *fixture.environment.now_ms.lock().unwrap() = now_ms;
        fixture.run_until_idle();
        assert_eq!(fixture.event_loop.is_stopped(), is_stopped, "after {now_ms} ms");
    }
    assert_eq!(fixture.replies(), "", "the write is not durable");
}
