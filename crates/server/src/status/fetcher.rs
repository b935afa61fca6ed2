//! Fetches other nodes' reports in the background, so that a slow node can't hold up the status.
//!
//! Each peer address has at most one fetch in flight, and a fetch can outlast the request that
//! started it. A later request then uses its result.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use trefoil_clock::SortedMap;
use trefoil_replica::threads;
use trefoil_status::{Answer, Contact};
use trefoil_transport::{Connector, status as link};

/// How long to wait for a fetch if a recent result can stand in for it.
const WAIT: Duration = Duration::from_millis(250);
/// The age up to which a result can stand in.
const RECENT: Duration = Duration::from_secs(3);
/// A report is overdue once a fetch takes this much longer than its last successful one.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// The most peer addresses, and so the most threads.
const PEERS_MAX: usize = 256;

pub(super) struct Fetcher(Arc<Shared>);

struct Shared {
    connector: Connector,
    peers: Mutex<SortedMap<String, Peer>>,
    finished: Condvar,
}

#[derive(Default)]
struct Peer {
    /// The start of the fetch in flight.
    started: Option<Instant>,
    /// The end and the result of the last fetch.
    last: Option<(Instant, Result<Arc<Answer>, String>)>,
    /// The duration of the last successful fetch, up to [`RECENT`].
    took: Duration,
    /// The last report, however old.
    report: Option<Arc<Answer>>,
}

impl Fetcher {
    pub(super) fn new(connector: Connector) -> Fetcher {
        Fetcher(Arc::new(Shared { connector, peers: Mutex::default(), finished: Condvar::new() }))
    }

    /// Starts a fetch, unless one is in flight or has ended since `begun`.
    pub(super) fn request(&self, contact: &Contact, begun: Instant) {
        let mut peers = self.0.lock();
        if peers.len() >= PEERS_MAX && !peers.contains_key(&contact.peers) {
            return;
        }
        let peer = peers.entry(contact.peers.clone()).or_default();
        if peer.started.is_some() || peer.last.as_ref().is_some_and(|(at, _)| *at >= begun) {
            return;
        }
        let (shared, contact) = (Arc::clone(&self.0), contact.clone());
        match threads::spawn("status-fetch", move || shared.fetch(contact)) {
            Ok(_) => peer.started = Some(Instant::now()),
            Err(error) => {
                peer.last = Some((Instant::now(), Err(format!("cannot start a thread: {error}"))));
            }
        }
    }

    /// The node's newest answer, after a bounded wait for the fetch in flight.
    pub(super) fn wait(&self, contact: &Contact) -> Arc<Answer> {
        let mut peers = self.0.lock();
        let result = loop {
            let Some(peer) = peers.get(&contact.peers) else {
                break Err(format!("at most {PEERS_MAX} nodes are queried"));
            };
            let recent = peer.last.as_ref().filter(|(at, _)| at.elapsed() < RECENT);
            let (waited, limit) = (peer.started.map(|at| at.elapsed()), LATE_AFTER + peer.took);
            let left = match (waited, recent) {
                (Some(waited), _) if waited >= limit => break Err("timed out".into()),
                (Some(waited), None) => limit - waited,
                (Some(waited), Some(_)) if waited < WAIT => WAIT - waited,
                _ => break peer.last.clone().map_or(Err("timed out".into()), |(_, result)| result),
            };
            let woken = self.0.finished.wait_timeout(peers, left);
            peers = woken.unwrap_or_else(PoisonError::into_inner).0;
        };
        let peer = peers.get(&contact.peers);
        result.unwrap_or_else(|why| {
            let failed = match peer.and_then(|peer| peer.report.as_ref()) {
                Some(earlier) => earlier.then_failed(contact.clone(), why),
                None => Answer::failed(contact.clone(), why),
            };
            // Once a fetch has failed, the node stays unreachable until another one succeeds.
            let is_late = peer.is_some_and(|peer| !matches!(peer.last, Some((_, Err(_)))));
            Arc::new(failed.late(is_late))
        })
    }

    /// Forgets the addresses that no node names any more.
    pub(super) fn retain(&self, contacts: &[Contact]) {
        let is_named = |address: &String| contacts.iter().any(|contact| contact.peers == *address);
        self.0.lock().retain(|address, peer| peer.started.is_some() || is_named(address));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, SortedMap<String, Peer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fetch(&self, contact: Contact) {
        let address = contact.peers.clone();
        let result = link::fetch(&self.connector, &address);
        let result = result.map(|report| Arc::new(Answer::unfiltered(contact, report)));
        if let Some(peer) = self.lock().get_mut(&address) {
            if let (Some(started), Ok(report)) = (peer.started.take(), &result) {
                (peer.took, peer.report) =
                    (started.elapsed().min(RECENT), Some(Arc::clone(report)));
            }
            peer.last = Some((Instant::now(), result));
        }
        self.finished.notify_all();
    }
}
