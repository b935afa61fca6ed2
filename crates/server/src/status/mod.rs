//! Collects the cluster status for the HTTP endpoints, and gives other nodes this node's report.
//!
//! Reports travel over the peer port, so they need neither client credentials nor client
//! certificates. Nothing is collected unless a request asks for it.

mod fetcher;
mod lag_history;
mod slot_positions;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use trefoil_admin::status_report;
use trefoil_node::node::Node;
use trefoil_replica::threads;
use trefoil_status::cluster::{Access, Health, Status};
use trefoil_status::lag_history::LagHistory;
use trefoil_status::reader::Reader;
use trefoil_status::{Answer, Contact, contacts, distinct};
use trefoil_transport::{Connector, LinkKind, PeerStream, status as link};
use trefoil_wire::address::join;
use trefoil_wire::resp::client::{Value, decode};

use crate::clock::wall_ms;
use fetcher::Fetcher;
use lag_history::Recorder;

/// All requests within this time share one collection.
const CACHE_FOR: Duration = Duration::from_millis(500);
/// How long a scrape waits for the collection that it has started.
const HEALTH_WAIT: Duration = Duration::from_millis(500);
/// The longest chain is a manual follower, its leader, another region's leader, and its followers.
const ROUNDS: usize = 4;
/// Further status links are closed while this many wait for their report.
const QUEUED_MAX: usize = 64;

/// Collects and caches the cluster status.
pub(crate) struct Collector {
    connector: Connector,
    fetcher: Fetcher,
    recorder: Recorder,
    /// Locked during a collection, so that only one runs.
    cached: Mutex<Option<(Instant, Collected)>>,
    /// The last result of [`Collector::health`], and whether a thread is finding the next.
    health: Mutex<Option<Health>>,
    is_finding_health: AtomicBool,
}

#[derive(Clone)]
struct Collected {
    /// Unfiltered, as are the answers that it was computed from.
    status: Arc<Status>,
    answers: Arc<[Arc<Answer>]>,
    /// The peer addresses of the other nodes that answered and keep a lag history.
    recorders: Arc<[String]>,
    /// The ids and peer addresses of the other nodes that answered.
    peers: Arc<[(String, String)]>,
}

impl Collector {
    /// Also starts to answer other nodes, which happens even if this node serves no HTTP.
    pub(crate) fn start(node: &Arc<Node>, connector: &Connector) -> Result<Collector> {
        if connector.address().is_some() {
            let (queue, streams) = mpsc::sync_channel::<PeerStream>(QUEUED_MAX);
            let node = Arc::clone(node);
            let answer = move || {
                for stream in streams {
                    if let Err(error) = link::send(stream, &status_report(&node, wall_ms())) {
                        tracing::debug!("cannot send a status report: {error}");
                    }
                }
            };
            threads::spawn("status", answer).context("cannot start the status thread")?;
            connector.on_accept(LinkKind::Status, move |stream| drop(queue.try_send(stream)));
        }
        if !node.topology().is_proxy() {
            slot_positions::start(node, connector)?;
        }
        let (fetcher, recorder) =
            (Fetcher::new(connector.clone()), Recorder::start(node, connector)?);
        Ok(Collector {
            connector: connector.clone(),
            fetcher,
            recorder,
            cached: Mutex::default(),
            health: Mutex::default(),
            is_finding_health: AtomicBool::new(false),
        })
    }

    /// The status as `node` sees it, with the names that `reader` may see. It blocks to collect.
    pub(crate) fn status(&self, node: &Node, reader: Reader<'_>) -> Arc<Status> {
        self.status_and_peers(node, reader).0
    }

    /// The health of the cluster as `node` sees it. If the collection is slow, as with a peer that
    /// hangs, this is the result of the one before, so that a scrape never times out.
    pub(crate) fn health(self: &Arc<Self>, node: &Arc<Node>) -> Option<Health> {
        if !self.is_finding_health.swap(true, Relaxed) {
            let (collector, node) = (Arc::clone(self), Arc::clone(node));
            let (done, finished) = mpsc::channel::<()>();
            let find = move || {
                let health = collector.collected(&node).status.health;
                *collector.health.lock().unwrap_or_else(PoisonError::into_inner) = Some(health);
                collector.is_finding_health.store(false, Relaxed);
                drop(done);
            };
            match threads::spawn("health", find) {
                Ok(_) => _ = finished.recv_timeout(HEALTH_WAIT),
                Err(_) => {
                    self.is_finding_health.store(false, Relaxed);
                    return None;
                }
            }
        }
        *self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last hour of lag, from all nodes that answer. Blocks while it collects.
    pub(crate) fn lag_history(&self, node: &Node) -> Arc<LagHistory> {
        let Collected { status, recorders, .. } = self.collected(node);
        self.recorder.collect(node, &status, &recorders)
    }

    /// The status, with the ids and peer addresses of the other nodes that answered.
    pub(crate) fn status_and_peers(
        &self,
        node: &Node,
        mut reader: Reader<'_>,
    ) -> (Arc<Status>, Arc<[(String, String)]>) {
        let Collected { status, answers, peers, .. } = self.collected(node);
        if reader.sees_all() {
            return (status, peers);
        }
        let answers = Vec::from_iter(answers.iter().map(|it| it.filtered(&mut reader)));
        let status = Status::with_access(answers.iter().collect(), status.at_ms, access(node));
        (Arc::new(status), peers)
    }

    fn collected(&self, node: &Node) -> Collected {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, collected)) = cached.as_ref().filter(|(at, _)| at.elapsed() < CACHE_FOR) {
            return collected.clone();
        }
        let collected = self.collect(node);
        *cached = Some((Instant::now(), collected.clone()));
        collected
    }

    fn collect(&self, node: &Node) -> Collected {
        let (begun, mut answers) = (Instant::now(), vec![Arc::new(own_answer(node))]);
        let mut visited: Vec<Contact> = Vec::new();
        for _ in 0..ROUNDS {
            let known = visited.len();
            let named = contacts(&Vec::from_iter(answers.iter().map(Arc::as_ref)));
            for contact in named.into_iter().chain(self.manual_leader(node)) {
                if !contact.peers.is_empty() && !visited.contains(&contact) {
                    self.fetcher.request(&contact, begun);
                    visited.push(contact);
                }
            }
            if visited.len() == known {
                break;
            }
            answers.extend(visited[known..].iter().map(|contact| self.fetcher.wait(contact)));
        }
        self.fetcher.retain(&visited);
        let all = Arc::<[_]>::from(answers);
        let answers = distinct(all.iter().map(Arc::as_ref));
        let others = answers.iter().skip(1).filter(|answer| answer.keeps_lag_history());
        let recorders = others.map(|answer| answer.contact.peers.clone()).collect();
        let peer = |it: &&Answer| Some((it.node()?, it.contact.peers.clone()));
        let peers = answers.iter().skip(1).filter_map(peer).collect();
        let status = Status::with_access(answers, wall_ms(), access(node));
        Collected { status: Arc::new(status), answers: all, recorders, peers }
    }

    /// A leader that was set with REPLICAOF is in no member list.
    fn manual_leader(&self, node: &Node) -> Option<Contact> {
        let leader = node.replica.replication.leader().filter(|_| !node.topology().is_managed())?;
        Some(Contact {
            node: leader.node.map(|id| id.to_string()).unwrap_or_default(),
            address: join(&leader.host, leader.port),
            peers: link::leader_address(&self.connector)?,
            ..Contact::default()
        })
    }
}

/// The TLS port of a node that has no plain one.
fn sole_tls_port(node: &Node) -> Option<u64> {
    let settings = &node.replica.settings;
    settings.is_tls_only().then(|| settings.tls_port.load(Relaxed))
}

/// The options for commands that run on this node's host.
fn access(node: &Node) -> Access {
    let tls = sole_tls_port(node).is_some();
    let ca = node.replica.settings.tls_ca_cert_file.read().unwrap_or_else(PoisonError::into_inner);
    let ca_file = (tls && !ca.is_empty()).then(|| String::from_utf8_lossy(&ca).into());
    Access { tls, ca_file, ..Access::default() }
}

fn own_answer(node: &Node) -> Answer {
    let view = node.replica.control_plane.view();
    let own = view.as_ref().and_then(|view| view.state.members.get(&view.own));
    let plain_port = node.replica.settings.port.load(Relaxed);
    let address = match own {
        Some(own) => join(&own.addresses.client_host, own.addresses.client_port),
        None => join("127.0.0.1", sole_tls_port(node).unwrap_or(plain_port) as u16),
    };
    let report = decode(&status_report(node, wall_ms())).ok().flatten();
    let report = report.map_or(Value::Null, |(report, _)| report);
    Answer::unfiltered(Contact { address, ..Contact::default() }, report)
}
