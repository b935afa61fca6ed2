//! A proxy's end of its links. Each has its own thread, so that a dead node delays no other.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};
use trefoil_clock::NodeId;
use trefoil_cluster::state::PeerAddress;
use trefoil_node::node::Node;
use trefoil_node::proxy::{Contact, Report, Tracker, feed};
use trefoil_replica::sync::lock;
use trefoil_transport::{Connector, LinkKind, forward, status as link};

use super::{MESSAGES, POLL, receive, send};
use crate::clock::uptime_ms;
use crate::peers::look_up_peer_port;
use crate::polling::{self, Release};
use crate::spawn::spawn;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a failed poll. A feed is retried sooner, because its messages are being lost.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the start waits for all seeds, to notice one that belongs to another cluster.
const SEEDS_WAIT: Duration = Duration::from_secs(1);

/// Runs a [`Tracker`] and its links.
pub(crate) struct Watcher {
    node: Arc<Node>,
    connector: Connector,
    tracker: Mutex<Tracker>,
    /// The contacts that have a thread.
    running: Mutex<BTreeSet<Contact>>,
}

impl Watcher {
    /// Makes `node` a proxy, and returns once it knows its cluster. The threads run until the process ends.
    pub(crate) fn start(
        node: &Arc<Node>,
        connector: &Connector,
        seeds: Vec<Contact>,
    ) -> Result<()> {
        let watcher = Arc::new(Watcher {
            node: Arc::clone(node),
            connector: connector.clone(),
            tracker: Mutex::new(Tracker::new(node, seeds)),
            running: Mutex::default(),
        });
        let wait_ms = node.settings.freshness.leader_wait_ms.load(Relaxed);
        let (begun, timeout) = (Instant::now(), Duration::from_millis(wait_ms).max(2 * SEEDS_WAIT));
        loop {
            watcher.step();
            let outcome = lock(&watcher.tracker).try_start(node, begun.elapsed() < SEEDS_WAIT);
            match outcome.map_err(Error::msg)? {
                None => break,
                Some(reason) if begun.elapsed() >= timeout => bail!(reason),
                Some(_) => sleep(POLL_INTERVAL),
            }
        }
        spawn("proxy".into(), move || {
            loop {
                watcher.step();
                sleep(POLL_INTERVAL);
            }
        })?;
        Ok(())
    }

    /// Starts a thread for each contact that lacks one.
    fn step(self: &Arc<Self>) {
        let wanted = lock(&self.tracker).step(&self.node, uptime_ms());
        let mut running = lock(&self.running);
        for contact in wanted {
            let (watcher, own) = (Arc::clone(self), contact.clone());
            let run = move || {
                watcher.attend(&own);
                lock(&watcher.running).remove(&own);
            };
            if !running.contains(&contact) && polling::detach("proxy-link", run) {
                running.insert(contact);
            }
        }
    }

    /// Runs one connection until it fails or is no longer wanted.
    fn attend(&self, contact: &Contact) {
        let result = match contact {
            Contact::Peer(address) => self.poll(contact, address),
            Contact::Client(address) => {
                self.look_up(address).and_then(|at| self.poll(contact, &at))
            }
            Contact::Feed(leader) => return self.feed(contact, *leader),
        };
        if let Err(error) = result {
            lock(&self.tracker).on_failure(contact, error);
            sleep(RETRY_INTERVAL);
        }
    }

    /// Asks the node at a client address for its peer address.
    fn look_up(&self, address: &PeerAddress) -> Result<PeerAddress, String> {
        let mut peers = address.clone();
        let port = look_up_peer_port(&self.node, &address.host(), address.port())?;
        match &mut peers {
            PeerAddress::Ip(address) => address.set_port(port),
            PeerAddress::Name(_, known) => *known = port,
        }
        Ok(peers)
    }

    fn poll(&self, contact: &Contact, address: &PeerAddress) -> Result<(), String> {
        let name = address.to_string();
        let mut stream = link::dial(&self.connector, &name, LinkKind::Proxy).map_err(|error| {
            match polling::release_at(&self.connector, &name) {
                Some(Release::Base(..)) => {
                    "a proxy needs release 0.3.0 or later on all nodes".into()
                }
                _ => error,
            }
        })?;
        while lock(&self.tracker).wants(contact) {
            let (asked_at, asked_ms) = (Instant::now(), uptime_ms());
            let answer = send(&mut stream, POLL).and_then(|()| receive(&mut stream));
            let times = (asked_ms, asked_at.elapsed().as_micros() as u64);
            let report = Report::decode(&answer.map_err(|error| error.to_string())?);
            let report = report.ok_or("its report is malformed")?;
            lock(&self.tracker).on_report(&self.node, (contact, address), report, times);
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn feed(&self, contact: &Contact, leader: NodeId) {
        let Some(proxy) = self.node.proxy.get() else { return };
        let receive_all = || {
            let (connector, node) = (&self.connector, &self.node);
            let dialed = forward::dial_for(LinkKind::Proxy, connector, node, leader, DIAL_TIMEOUT);
            let (mut stream, mut input) = (dialed.map_err(io::Error::other)?, Vec::new());
            send(&mut stream, MESSAGES)?;
            while lock(&self.tracker).wants(contact) {
                input.extend(receive(&mut stream)?);
                proxy.view().feeds.insert(leader);
                feed::deliver(node, &mut input).ok_or(io::ErrorKind::InvalidData)?;
            }
            io::Result::Ok(())
        };
        let result = receive_all();
        if let (true, Err(error)) = (proxy.view().feeds.remove(&leader), result) {
            tracing::warn!("subscribers may miss messages from node {leader}: {error}");
        }
    }
}
