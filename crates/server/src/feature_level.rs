//! The thread of the [`LevelPoller`], and the level links on which reports are exchanged.

use std::sync::mpsc::RecvTimeoutError::Timeout;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use trefoil_cluster::feature_level::{PollFailure, Report};
use trefoil_node::node::Node;
use trefoil_replica::control::level_poller::LevelPoller;
use trefoil_transport::{Connector, LinkError, LinkKind, PeerStream, status as link};

use crate::clock::uptime_ms;
use crate::polling;
use crate::spawn::{join, spawn};

/// Further level links are closed while this many are being answered.
const ANSWERING_MAX: usize = 64;
/// How often a starting node checks whether it has its cluster's level.
const START_POLL: Duration = Duration::from_millis(5);

enum Order {
    Step,
    Stop,
}

/// The thread that raises the feature level.
pub(crate) struct LevelThread {
    orders: mpsc::Sender<Order>,
    thread: JoinHandle<()>,
}

impl LevelThread {
    /// Starts the thread. A node without other members is at the newest level when this returns.
    pub(crate) fn start(node: &Arc<Node>, connector: &Connector) -> Result<LevelThread> {
        answer_level_links(node, connector);
        let (orders, queued) = mpsc::channel();
        let waker = orders.clone();
        node.replica.rejoin.on_change.set(move || _ = waker.send(Order::Step));
        let (node, connector) = (Arc::clone(node), connector.clone());
        let (mut poller, (results, finished)) = (LevelPoller::default(), mpsc::channel());
        let mut turn = move || {
            for (poll, report) in finished.try_iter() {
                poller.on_result(&node.replica, &poll, report);
            }
            for poll in poller.step(&node.replica, uptime_ms(), link::leader_address(&connector)) {
                let (own, connector) = (Arc::clone(&node), connector.clone());
                let (results, sent) = (results.clone(), poll.clone());
                let run = move || {
                    let report = ask(&own, &connector, &sent.address);
                    _ = results.send((sent, report));
                };
                if !polling::detach("level-poll", run) {
                    poller.on_result(&node.replica, &poll, Err(PollFailure::Silent));
                }
            }
            Duration::from_millis(poller.deadline().saturating_sub(uptime_ms()))
        };
        let mut pause = turn();
        let thread = spawn("feature-level".into(), move || {
            while let Ok(Order::Step) | Err(Timeout) = queued.recv_timeout(pause) {
                pause = turn();
            }
        })?;
        Ok(LevelThread { orders, thread })
    }

    pub(crate) fn stop(self) -> Result<()> {
        _ = self.orders.send(Order::Stop);
        join(self.thread)
    }
}

/// Blocks while a new multi-leader or leaderless node is about to get its cluster's level.
pub(crate) fn await_first_level(node: &Node) {
    while node.replica.awaits_first_level(uptime_ms()) && !crate::stop::is_requested() {
        std::thread::sleep(START_POLL);
    }
}

/// Exchanges reports with the node at a peer address.
fn ask(node: &Node, connector: &Connector, address: &str) -> Result<Report, PollFailure> {
    let mut stream = match link::dial(connector, address, LinkKind::Level) {
        Ok(stream) => stream,
        Err(LinkError::Refused(_) | LinkError::TooOld { .. }) => return Err(PollFailure::Refused),
        Err(LinkError::Unreachable(_) | LinkError::SameNode) => return Err(PollFailure::Silent),
    };
    send_report(node, &mut stream).ok_or(PollFailure::Silent)?;
    receive_report(&mut stream).ok_or(PollFailure::Silent)
}

fn answer_level_links(node: &Arc<Node>, connector: &Connector) {
    let node = Arc::clone(node);
    polling::answer(
        connector,
        LinkKind::Level,
        "level-answer",
        ANSWERING_MAX,
        move |mut stream| {
            if let Some(report) = receive_report(&mut stream) {
                node.replica.feature_level.on_report(uptime_ms(), None, report);
                send_report(&node, &mut stream);
            }
        },
    );
}

fn send_report(node: &Node, stream: &mut PeerStream) -> Option<()> {
    let report = node.replica.feature_level.report().encode();
    let bulk = [format!("${}\r\n", report.len()).as_bytes(), &report, b"\r\n"].concat();
    link::write(stream, &bulk).ok()
}

fn receive_report(stream: &mut PeerStream) -> Option<Report> {
    let report = Report::decode(link::receive(stream).ok()?.as_bytes()?)?;
    (report.node == stream.peer.node).then_some(report)
}
