//! The clients of a chaos run. Each is a thread with its own connections, and records its requests
//! and their replies.
//!
//! A client never retries. An operation that may have taken effect is recorded as unknown, and one
//! that certainly did not is recorded as refused.

mod anywhere;
mod client;
mod collections;
mod logs;
mod mixed;
mod queues;
mod registers;
mod sessions;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use super::nodes::Nodes;
use super::record::Entry;
use super::topology::Topology;
use client::Client;
pub(super) use collections::element;
pub(super) use queues::values_of;
pub(super) use registers::joined;

/// The kind of error for a forwarded write whose outcome its node could not learn.
pub(super) const FORWARDED_UNKNOWN: &str = "forwarded UNKNOWN";

/// The number of errors of each kind whose full text is kept.
const ERRORS_SHOWN: usize = 3;

/// Error replies of one kind.
#[derive(Clone, Default)]
pub(super) struct Errors {
    pub(super) count: u64,
    /// The full text of the first few.
    pub(super) first: Vec<String>,
}

/// The state that all clients share.
pub(super) struct RunState {
    pub(super) nodes: Arc<Nodes>,
    /// Whether a failover may lose acknowledged writes. If so, it also ends all sessions.
    pub(super) lossy: bool,
    start: Instant,
    stop: AtomicBool,
    next_client: AtomicU32,
    next_transaction: AtomicU64,
    errors: Mutex<BTreeMap<String, Errors>>,
}

impl RunState {
    pub(super) fn new(nodes: Arc<Nodes>, lossy: bool) -> RunState {
        RunState {
            nodes,
            lossy,
            start: Instant::now(),
            stop: AtomicBool::new(false),
            next_client: AtomicU32::new(1),
            next_transaction: AtomicU64::new(1),
            errors: Mutex::default(),
        }
    }

    /// The history's clock: microseconds since the start of the run.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros())
            .expect("the duration of a run fits the integer type")
    }

    /// Asks all clients to stop.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
    }

    fn is_over(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    /// Allocates an unused session number.
    fn new_client(&self) -> u32 {
        self.next_client.fetch_add(1, Ordering::SeqCst)
    }

    fn new_transaction(&self) -> u64 {
        self.next_transaction.fetch_add(1, Ordering::SeqCst)
    }

    fn count_error(&self, client: u32, node: usize, text: &str) {
        let is_forwarded = text.starts_with("UNKNOWN the reply to the forwarded command");
        let word = if is_forwarded {
            FORWARDED_UNKNOWN
        } else {
            text.split_whitespace().next().unwrap_or("?")
        };
        let seconds = self.now_us() as f64 / 1e6;
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        let of_word = errors.entry(word.to_owned()).or_default();
        of_word.count += 1;
        if of_word.first.len() < ERRORS_SHOWN {
            of_word.first.push(format!("{seconds:.6} s, client {client}, node {node}: {text}"));
        }
    }

    /// The error replies so far, grouped by their first word.
    pub(super) fn errors(&self) -> BTreeMap<String, Errors> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// If this entry of the final data is part of a multi-key register, returns the register's name and
/// all its entries.
pub(super) fn places(place: &str) -> Option<(&str, Vec<String>)> {
    registers::places(place).or_else(|| mixed::places(place))
}

/// A client's main loop. The second argument is its index among the clients of its kind.
type Body = fn(&mut Client, u64);

/// Starts all clients. Each thread returns the operations that it recorded.
pub(super) fn start(
    run_state: &Arc<RunState>,
    seed: u64,
) -> std::io::Result<Vec<JoinHandle<Vec<Entry>>>> {
    let bodies: [(u64, Body); 7] = [
        (4, registers::run),
        (2, logs::run),
        (sessions::SESSIONS, sessions::run),
        (1, sessions::run_bounded),
        (3, collections::run),
        (3, queues::run),
        (2, mixed::run),
    ];
    let bodies = match run_state.nodes.topology() {
        Topology::SingleLeader => &bodies[..],
        _ => &[(anywhere::CLIENTS, anywhere::run as Body)],
    };
    let mut threads = Vec::new();
    for &(count, body) in bodies {
        for index in 0..count {
            let number = threads.len() as u64;
            let rng =
                SmallRng::seed_from_u64(seed ^ (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let run_state = Arc::clone(run_state);
            let work = move || {
                let mut client = Client::new(run_state, rng);
                body(&mut client, index);
                client.into_entries()
            };
            threads.push(thread::Builder::new().name(format!("client-{number}")).spawn(work)?);
        }
    }
    Ok(threads)
}
