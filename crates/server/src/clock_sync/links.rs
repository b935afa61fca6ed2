//! Clock links. Each exchange has three reports, so that both ends can measure a round trip.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{self, Acquire};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use trefoil_clock::{ClockReport, SortedMap};
use trefoil_replica::control::clock::{NodeClock, uptime_us};
use trefoil_replica::control::clock_driver::{ClockDriver, ClockLinks};
use trefoil_transport::{Connector, LinkKind, PeerStream, status as link};
use trefoil_wire::resp::client::Value;

use crate::polling;

/// Further clock links are closed while this many are open.
const ANSWERING_MAX: usize = 256;

pub(super) type Driver = ClockDriver<Pollers>;

/// A thread for each polled peer address.
pub(super) struct Pollers {
    clock: Arc<NodeClock>,
    connector: Connector,
    running: SortedMap<String, Poller>,
}

impl Pollers {
    pub(super) fn new(clock: &Arc<NodeClock>, connector: &Connector) -> Pollers {
        Pollers {
            clock: Arc::clone(clock),
            connector: connector.clone(),
            running: SortedMap::new(),
        }
    }
}

impl ClockLinks for Pollers {
    fn leader_address(&self) -> Option<String> {
        link::leader_address(&self.connector)
    }

    fn poll_only(&mut self, addresses: &[String]) {
        self.running.retain(|address, _| addresses.contains(address));
        for address in addresses {
            if !self.running.contains_key(address)
                && let Some(poller) = Poller::start(&self.clock, &self.connector, address)
            {
                self.running.insert(address.clone(), poller);
            }
        }
    }

    fn have_all_been_tried(&self) -> bool {
        self.running.values().all(|poller| poller.has_tried.load(Acquire))
    }
}

/// Polls the clock at one peer address until it is dropped.
struct Poller {
    has_tried: Arc<AtomicBool>,
}

impl Poller {
    fn start(clock: &Arc<NodeClock>, connector: &Connector, address: &str) -> Option<Poller> {
        let has_tried = Arc::new(AtomicBool::new(false));
        let (clock, connector, owner) =
            (Arc::clone(clock), connector.clone(), Arc::downgrade(&has_tried));
        let address = address.to_owned();
        let run = move || poll(&clock, &connector, &address, &owner);
        polling::detach("clock-poll", run).then_some(Poller { has_tried })
    }
}

fn poll(clock: &NodeClock, connector: &Connector, address: &str, owner: &Weak<AtomicBool>) {
    let mut stream = None;
    while owner.strong_count() > 0 {
        if stream.is_none() {
            stream = link::dial(connector, address, LinkKind::Clock).ok();
        }
        stream = stream.and_then(|mut stream| {
            exchange(clock, &mut stream)?;
            send(clock, &mut stream).map(|()| stream)
        });
        owner.upgrade().inspect(|has_tried| has_tried.store(true, Ordering::Release));
        thread::sleep(Duration::from_millis(Driver::POLL_MS));
    }
}

/// Answers the pollers of other nodes.
pub(super) fn answer(clock: &Arc<NodeClock>, connector: &Connector) {
    let clock = Arc::clone(clock);
    polling::answer(
        connector,
        LinkKind::Clock,
        "clock-answer",
        ANSWERING_MAX,
        move |mut stream| {
            while receive(&mut stream).and_then(|_| exchange(&clock, &mut stream)).is_some() {}
        },
    );
}

/// Sends a report, and passes the peer's answer to the clock.
fn exchange(clock: &NodeClock, stream: &mut PeerStream) -> Option<()> {
    let asked_us = uptime_us();
    send(clock, stream)?;
    let report = receive(stream)?;
    clock.on_report(asked_us, stream.peer.node, report);
    Some(())
}

fn send(clock: &NodeClock, stream: &mut PeerStream) -> Option<()> {
    let numbers = clock.report().to_numbers().map(|number| format!(":{number}\r\n"));
    link::write(stream, format!("*{}\r\n{}", numbers.len(), numbers.concat()).as_bytes()).ok()
}

fn receive(stream: &mut PeerStream) -> Option<ClockReport> {
    let report = link::receive(stream).ok()?;
    let numbers: Vec<i64> = report.as_elements()?.iter().map_while(Value::as_integer).collect();
    ClockReport::from_numbers(&numbers)
}
