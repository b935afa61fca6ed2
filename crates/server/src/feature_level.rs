//! Exchanges feature level reports with the other members until the newest level is in force.
//!
//! After that the node only answers. The decisions are in [`trefoil_cluster::feature_level`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use trefoil_cli::Answer;
use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_cluster::feature_level::Report;
use trefoil_node::node::Node;
use trefoil_wire::resp::client::Value;

use crate::clock::uptime_ms;
use crate::threads::{join, spawn};
use crate::transport::{Connector, LinkKind, PeerStream, status as link};

/// How often the members and their reports are evaluated during an upgrade.
const TICK: Duration = Duration::from_millis(50);
/// How often a node at the newest level checks that it has not joined an older cluster.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// Each member is asked at an interval of this much per member, within the limits below.
const INTERVAL_PER_MEMBER_MS: u64 = 50;
const INTERVAL_MIN_MS: u64 = 200;
const INTERVAL_MAX_MS: u64 = 2_000;
/// Further level links are closed while this many are being answered.
const ANSWERING_MAX: usize = 64;

/// The thread that raises the feature level.
pub(crate) struct LevelThread {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl LevelThread {
    /// Starts the thread. A node without other members is at the newest level when this returns.
    pub(crate) fn start(node: &Arc<Node>, connector: &Connector) -> Result<LevelThread> {
        answer_level_links(node, connector);
        let (node, connector) = (Arc::clone(node), connector.clone());
        let mut poller = Poller { node, connector, polls: BTreeMap::new(), has_failed: false };
        poller.turn();
        let (stop, stopped) = mpsc::channel();
        let thread = spawn("feature-level".into(), move || {
            let tick = |poller: &Poller| if poller.is_upgraded() { IDLE_TICK } else { TICK };
            while stopped.recv_timeout(tick(&poller)) == Err(mpsc::RecvTimeoutError::Timeout) {
                poller.turn();
            }
        })?;
        Ok(LevelThread { stop, thread })
    }

    pub(crate) fn stop(self) -> Result<()> {
        drop(self.stop);
        join(self.thread)
    }
}

struct Poller {
    node: Arc<Node>,
    connector: Connector,
    /// The start and the thread of the latest poll of each peer address.
    polls: BTreeMap<String, (u64, JoinHandle<()>)>,
    has_failed: bool,
}

impl Poller {
    fn is_upgraded(&self) -> bool {
        let level = &self.node.feature_level;
        let owes_reports = self.follows_manually() && level.leader_is_waiting();
        level.allows(FeatureLevel::SUPPORTED) && !owes_reports
    }

    fn follows_manually(&self) -> bool {
        !self.node.control_plane.is_managed() && self.node.replication.leader().is_some()
    }

    fn turn(&mut self) {
        let now_ms = uptime_ms();
        let stored = self.node.update_feature_level(now_ms);
        if let (Err(error), false) = (&stored, self.has_failed) {
            tracing::error!("cannot store the feature level, retrying: {error}");
        }
        self.has_failed = stored.is_err();
        if self.is_upgraded() {
            return self.polls.clear();
        }
        let mut addresses = self.node.member_peer_addresses();
        if self.follows_manually() {
            addresses.extend(link::leader_address(&self.connector));
        }
        let interval_ms = (addresses.len() as u64 * INTERVAL_PER_MEMBER_MS)
            .clamp(INTERVAL_MIN_MS, INTERVAL_MAX_MS);
        self.polls.retain(|_, (at_ms, poll)| !poll.is_finished() || now_ms < *at_ms + interval_ms);
        addresses.retain(|address| !self.polls.contains_key(address));
        for address in addresses {
            // Each poll has a thread, so that an unreachable member delays no other.
            let (node, connector, to) =
                (Arc::clone(&self.node), self.connector.clone(), address.clone());
            let poll = move || match ask(&node, &connector, &to) {
                Some(report) => node.feature_level.on_report(now_ms, Some(&to), report),
                None => node.feature_level.on_unreachable(&to),
            };
            if let Ok(poll) = thread::Builder::new().name("level-poll".into()).spawn(poll) {
                self.polls.insert(address, (now_ms, poll));
            }
        }
    }
}

/// Gets a node's report. Release 0.2.0 has no level links, so a status link finds out the version.
fn ask(node: &Node, connector: &Connector, address: &str) -> Option<Report> {
    let mut stream = link::dial(connector, address, LinkKind::Status).ok()?;
    let status = link::receive(&mut stream).ok()?;
    if FeatureLevel(stream.peer.version) < FeatureLevel::V0_3 {
        return Some(report_from_status(stream.peer.node, status));
    }
    let mut stream = link::dial(connector, address, LinkKind::Level).ok()?;
    send_report(node, &mut stream)?;
    receive_report(&mut stream)
}

fn report_from_status(node: NodeId, status: Value) -> Report {
    let answer = Answer::new(trefoil_cli::Contact::default(), status);
    let followers = answer.followers().into_iter().filter_map(|follower| {
        Some((NodeId(u128::from_str_radix(&follower.node, 16).ok()?), follower.address))
    });
    let region = answer.info("region").unwrap_or_default().to_owned();
    Report::of_base_release(node, region, answer.info("role") == Some("master"), followers)
}

fn answer_level_links(node: &Arc<Node>, connector: &Connector) {
    let (node, answering) = (Arc::clone(node), Arc::new(AtomicUsize::new(0)));
    connector.on_accept(LinkKind::Level, move |mut stream| {
        let (node, count) = (Arc::clone(&node), Arc::clone(&answering));
        let answer = move || {
            if let Some(report) = receive_report(&mut stream) {
                node.feature_level.on_report(uptime_ms(), None, report);
                send_report(&node, &mut stream);
            }
            count.fetch_sub(1, Relaxed);
        };
        let has_room = answering.fetch_add(1, Relaxed) < ANSWERING_MAX;
        if !has_room || thread::Builder::new().name("level-answer".into()).spawn(answer).is_err() {
            answering.fetch_sub(1, Relaxed);
        }
    });
}

fn send_report(node: &Node, stream: &mut PeerStream) -> Option<()> {
    let report = node.feature_level.report().encode();
    let bulk = [format!("${}\r\n", report.len()).as_bytes(), &report, b"\r\n"].concat();
    link::write(stream, &bulk).ok()
}

fn receive_report(stream: &mut PeerStream) -> Option<Report> {
    let report = Report::decode(link::receive(stream).ok()?.as_bytes()?)?;
    (report.node == stream.peer.node).then_some(report)
}
