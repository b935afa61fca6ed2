//! Records this node's lag history, and merges it with those of the other nodes on request.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_clock::NodeId;
use trefoil_node::node::Node;
use trefoil_status::cluster::Status;
use trefoil_status::lag_history::{History, LagHistory, Merged, Observation, SAMPLE_MS, Sampler};
use trefoil_status::load::LoadHistory;
use trefoil_transport::{Connector, LinkKind, status as link};

use crate::clock::wall_ms;
use crate::polling;
use crate::spawn::spawn;

/// All requests within this time share one result.
const CACHE_FOR: Duration = Duration::from_secs(2);
/// Histories that have not arrived within this time are left out.
const WAIT: Duration = Duration::from_secs(3);
/// The most histories that one request fetches at a time.
const FETCHING_MAX: usize = 16;
/// Further history links are closed while this many are being answered.
const ANSWERING_MAX: usize = 8;

type Fetched = (NodeId, History, Option<LoadHistory>);

pub(super) struct Recorder {
    own: Arc<Mutex<History>>,
    connector: Connector,
    /// Locked during a collection, so that only one runs.
    cached: Mutex<Option<(Instant, Arc<LagHistory>)>>,
}

impl Recorder {
    /// Starts to sample the node, and to answer history links.
    pub(super) fn start(node: &Arc<Node>, connector: &Connector) -> Result<Recorder> {
        let own = Arc::new(Mutex::new(History::default()));
        if !node.topology().is_proxy() {
            let (node, history) = (Arc::clone(node), Arc::clone(&own));
            spawn("lag-history".into(), move || record(&node, &history))?;
        }
        let (history, node) = (Arc::clone(&own), Arc::clone(node));
        polling::answer(connector, LinkKind::History, "history-answer", ANSWERING_MAX, move |to| {
            let mut message = lock(&history).encode();
            message.extend(node.load_history(wall_ms()).encode());
            if let Err(error) = link::send(to, &message) {
                tracing::debug!("cannot send the lag history: {error}");
            }
        });
        Ok(Recorder { own, connector: connector.clone(), cached: Mutex::default() })
    }

    /// Merges the local history with those at these peer addresses. Blocks while it collects.
    pub(super) fn collect(
        &self,
        node: &Node,
        status: &Status,
        peers: &[String],
    ) -> Arc<LagHistory> {
        let mut cached = lock(&self.cached);
        if let Some((_, history)) = cached.as_ref().filter(|(at, _)| at.elapsed() < CACHE_FOR) {
            return Arc::clone(history);
        }
        let (deadline, mut merged) = (Instant::now() + WAIT, Merged::new(wall_ms()));
        let arrivals = self.fetch_all(peers, deadline);
        let own = node.replica.replication.identity().node;
        merged.add(own, &lock(&self.own));
        merged.add_load(own, node.load_history(wall_ms()));
        let left = || deadline.saturating_duration_since(Instant::now());
        while let Ok((recorder, history, load)) = arrivals.recv_timeout(left()) {
            merged.add(recorder, &history);
            load.into_iter().for_each(|load| merged.add_load(recorder, load));
        }
        let history = Arc::new(merged.finish(status));
        *cached = Some((Instant::now(), Arc::clone(&history)));
        history
    }

    /// The channel closes when all fetches have ended. None starts after the deadline.
    fn fetch_all(&self, peers: &[String], deadline: Instant) -> mpsc::Receiver<Fetched> {
        let (sender, arrivals) = mpsc::sync_channel(0);
        let queue = Arc::new(Mutex::new(peers.to_vec()));
        for _ in 0..peers.len().min(FETCHING_MAX) {
            let (connector, queue, sender) =
                (self.connector.clone(), Arc::clone(&queue), sender.clone());
            let next = move || lock(&queue).pop().filter(|_| Instant::now() < deadline);
            polling::detach("history-fetch", move || {
                while let Some(address) = next() {
                    match fetch(&connector, &address) {
                        Ok(arrival) => drop(sender.send(arrival)),
                        Err(error) => tracing::debug!("no lag history from {address}: {error}"),
                    }
                }
            });
        }
        arrivals
    }
}

fn fetch(connector: &Connector, address: &str) -> Result<Fetched, String> {
    let mut stream =
        link::dial(connector, address, LinkKind::History).map_err(|it| it.to_string())?;
    let message = link::receive(&mut stream).map_err(|error| error.to_string())?;
    let history = History::decode(&message).ok_or("the message is malformed")?;
    let load = link::receive(&mut stream).ok().and_then(|it| LoadHistory::decode(&it));
    Ok((stream.peer.node, history, load))
}

fn record(node: &Node, history: &Mutex<History>) {
    let mut sampler = Sampler::default();
    loop {
        // Waking in the middle of each second gives every step the same number of samples.
        let into_interval_ms = (wall_ms() + SAMPLE_MS / 2) % SAMPLE_MS;
        thread::sleep(Duration::from_millis(SAMPLE_MS + 1 - into_interval_ms));
        let now_ms = wall_ms();
        let samples = sampler.sample(&Observation::of(&node.replica, now_ms));
        lock(history).record(now_ms, &samples);
        node.sample_load(now_ms);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
