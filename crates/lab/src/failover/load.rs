//! The write load. Each client is a thread with one connection, its own keys and a record of its
//! writes.
//!
//! Each client has a home node. After a failure it moves to the next node, like a client
//! configured with a list of addresses. [`Load::go`] sends all clients back to their home nodes.

mod client;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::ledger::{Outcome, Sample};
use client::Client;

/// The clients' configuration.
#[derive(Clone, Debug)]
pub(crate) struct LoadConfig {
    /// The number of clients. Their home nodes are assigned round-robin.
    pub(crate) clients: usize,
    /// Writes per second per client.
    pub(crate) rate: u32,
    /// How long a client waits for a reply.
    pub(crate) timeout: Duration,
    /// How long a failed write is retried. Zero disables retries.
    pub(crate) retry_for: Duration,
}

/// One client's record of its writes.
#[derive(Default)]
struct History {
    /// The outcome of every write, indexed by its sequence number.
    outcomes: Vec<Outcome>,
    /// The samples taken since the last [`Load::clear_samples`].
    samples: Vec<Sample>,
}

/// The state that all clients share.
struct Shared {
    addresses: Vec<SocketAddr>,
    load_config: LoadConfig,
    start: Instant,
    is_over: AtomicBool,
    is_resting: AtomicBool,
    /// Incremented to send all clients back to their home nodes.
    calls: AtomicU64,
    histories: Vec<Mutex<History>>,
    /// The count and the first full text of each kind of error, keyed by its first word.
    errors: Mutex<BTreeMap<String, (u64, String)>>,
}

impl Shared {
    fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros())
            .expect("the duration of a run fits the integer type")
    }

    fn history(&self, client: usize) -> MutexGuard<'_, History> {
        self.histories[client].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_error(&self, text: &str) {
        let word = text.split_whitespace().next().unwrap_or("?").to_owned();
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        errors.entry(word).or_insert_with(|| (0, text.to_owned())).0 += 1;
    }
}

/// All clients. Dropping the load stops their threads.
pub(crate) struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the client threads. They are paused until [`Load::go`] is called.
    pub(crate) fn start(addresses: Vec<SocketAddr>, load_config: LoadConfig) -> Result<Load> {
        let clients = load_config.clients;
        let shared = Arc::new(Shared {
            addresses,
            load_config,
            start: Instant::now(),
            is_over: AtomicBool::new(false),
            is_resting: AtomicBool::new(true),
            calls: AtomicU64::new(0),
            histories: (0..clients).map(|_| Mutex::default()).collect(),
            errors: Mutex::default(),
        });
        let mut load = Load { shared, threads: Vec::new() };
        for number in 0..clients {
            let mut client = Client::new(Arc::clone(&load.shared), number);
            let thread = thread::Builder::new().name(format!("client-{number}"));
            load.threads.push(thread.spawn(move || client.run())?);
        }
        Ok(load)
    }

    pub(crate) fn clients(&self) -> usize {
        self.shared.histories.len()
    }

    /// The clock of all samples: microseconds since the load started.
    pub(crate) fn now_us(&self) -> u64 {
        self.shared.now_us()
    }

    /// Sends all clients to their home nodes, and lets them write.
    pub(crate) fn go(&self) {
        self.shared.calls.fetch_add(1, Ordering::SeqCst);
        self.shared.is_resting.store(false, Ordering::SeqCst);
    }

    /// Pauses the clients. Writes in flight still finish.
    pub(crate) fn rest(&self) {
        self.shared.is_resting.store(true, Ordering::SeqCst);
    }

    /// Discards the samples, but keeps the outcomes.
    pub(crate) fn clear_samples(&self) {
        (0..self.clients()).for_each(|client| self.shared.history(client).samples.clear());
    }

    /// All samples since they were last cleared, ordered by the time of the reply.
    pub(crate) fn samples(&self) -> Vec<Sample> {
        let of = |client| self.shared.history(client).samples.clone();
        let mut samples: Vec<Sample> = (0..self.clients()).flat_map(of).collect();
        samples.sort_by_key(|sample| sample.answered_us);
        samples
    }

    /// All outcomes, indexed by client and sequence number.
    pub(crate) fn outcomes(&self) -> Vec<Vec<Outcome>> {
        (0..self.clients()).map(|client| self.shared.history(client).outcomes.clone()).collect()
    }

    /// The count and the first full text of each kind of error, keyed by its first word.
    pub(crate) fn errors(&self) -> BTreeMap<String, (u64, String)> {
        self.shared.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                eprintln!("a client panicked");
            }
        }
    }
}
