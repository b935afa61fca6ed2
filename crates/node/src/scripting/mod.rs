//! State for Lua scripts and functions. `worker::script` runs them.

pub(crate) mod cache;
mod plan;
mod slow;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crossbeam_utils::CachePadded;
use trefoil_commands::{Flags, Group};
use trefoil_script::LogLevel;

use crate::table::Entry;

pub use cache::{Retention, ScriptCache, parse_sha};
pub(crate) use plan::{Plan, needs_gate};
pub use slow::{Flavor, SlowScript, SlowScripts};

/// The scripting state that all workers share.
pub struct Scripting {
    /// The scripts that EVALSHA can run.
    pub cache: ScriptCache,
    /// Scripts that have run past the busy threshold.
    pub slow: SlowScripts,
    /// Runs that needed the exclusive gate.
    pub exclusive_runs: CachePadded<AtomicU64>,
    /// Runs that were restarted behind the gate because they held their stripes for too long.
    pub slow_restarts: AtomicU64,
    /// Runs that were restarted because another thread held the stripe of an undeclared key.
    pub conflict_restarts: AtomicU64,
    /// A client of this node has flushed the cache.
    was_flushed: AtomicBool,
    /// The size of each worker's Lua heap.
    heap_bytes: Box<[CachePadded<AtomicU64>]>,
}

/// The sender of a SCRIPT FLUSH.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FlushedBy {
    /// A client of this node.
    Client,
    /// Another node, on behalf of its client.
    Peer,
}

impl Scripting {
    pub(crate) fn new(workers: usize) -> Scripting {
        Scripting {
            cache: ScriptCache::default(),
            slow: SlowScripts::default(),
            exclusive_runs: CachePadded::default(),
            slow_restarts: AtomicU64::new(0),
            conflict_restarts: AtomicU64::new(0),
            was_flushed: AtomicBool::new(false),
            heap_bytes: (0..workers).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Empties the cache.
    pub fn flush(&self, by: FlushedBy) {
        self.was_flushed.fetch_or(by == FlushedBy::Client, Relaxed);
        self.cache.flush();
    }

    pub(crate) fn was_flushed(&self) -> bool {
        self.was_flushed.load(Relaxed)
    }

    /// The total size of the workers' Lua heaps.
    pub fn heap_bytes(&self) -> u64 {
        self.heap_bytes.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }

    pub(crate) fn set_heap_bytes(&self, worker: usize, bytes: usize) {
        self.heap_bytes[worker].store(bytes as u64, Relaxed);
    }
}

/// How a command names the code that it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lookup {
    Source,
    Digest,
    FunctionName,
}

impl Entry {
    /// Whether this is EVAL, EVALSHA, FCALL or one of their read-only forms.
    pub fn runs_script(&self) -> bool {
        self.spec.group == Group::Scripting && !self.spec.keys.is_empty()
    }

    /// Whether the command is refused while writes are. A script is refused only if it tries to
    /// write.
    pub(crate) fn surely_writes(&self) -> bool {
        self.spec.flags.has(Flags::WRITE) && !self.runs_script()
    }

    /// Only meaningful if [`Entry::runs_script`].
    pub(crate) fn script_lookup(&self) -> Lookup {
        match self.spec.args.first().map(|arg| arg.name) {
            Some("sha1") => Lookup::Digest,
            Some("function") => Lookup::FunctionName,
            _ => Lookup::Source,
        }
    }
}

/// Implements `redis.log`.
pub(crate) fn log(level: LogLevel, message: &[u8]) {
    let message = String::from_utf8_lossy(message);
    match level {
        LogLevel::Debug => tracing::debug!("script: {message:?}"),
        LogLevel::Notice => tracing::info!("script: {message:?}"),
        LogLevel::Warning => tracing::warn!("script: {message:?}"),
    }
}
