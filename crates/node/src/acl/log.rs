//! ACL LOG: this node's recent denials and failed logins. It is kept in memory only.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use trefoil_config::settings::Settings;

use crate::clients::ClientRecord;

/// A repeated event within this time only raises the count of its entry.
const GROUPING_MS: u64 = 60_000;
/// How many of the newest entries are searched for the same event.
const GROUPING_DEPTH: usize = 10;
/// Longer names and keys are cut, so that denied clients cannot fill the memory.
const TEXT_BYTES_MAX: usize = 4_096;

/// The kind of thing that was denied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A failed login.
    Auth,
    /// A forbidden command.
    Command,
    /// A forbidden key.
    Key,
    /// A forbidden channel.
    Channel,
}

impl Cause {
    /// The `reason` field of ACL LOG.
    pub fn name(self) -> &'static str {
        ["auth", "command", "key", "channel"][self as usize]
    }
}

/// One denial.
#[derive(Clone, PartialEq, Eq)]
pub struct Event {
    /// The kind of denial.
    pub cause: Cause,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The command, key or channel that was denied.
    pub object: Vec<u8>,
    /// The user that was denied.
    pub username: Vec<u8>,
}

/// A group of equal events.
#[derive(Clone)]
pub struct LogEntry {
    /// The denial that this entry groups.
    pub event: Event,
    /// The `entry-id` field of ACL LOG.
    pub id: u64,
    /// The number of occurrences.
    pub count: u64,
    /// The first occurrence, in Unix milliseconds.
    pub created_ms: u64,
    /// The latest occurrence, in Unix milliseconds.
    pub updated_ms: u64,
    /// The CLIENT LIST line of the last client that was denied.
    pub client_info: Vec<u8>,
}

/// The log, newest first, and the counters of INFO.
#[derive(Default)]
pub struct DenialLog {
    entries: Mutex<VecDeque<LogEntry>>,
    next_id: AtomicU64,
    counts: [AtomicU64; 4],
}

impl DenialLog {
    /// Locks and returns the entries.
    pub fn entries(&self) -> MutexGuard<'_, VecDeque<LogEntry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of denials of one kind, for INFO.
    pub fn count(&self, cause: Cause) -> u64 {
        self.counts[cause as usize].load(Relaxed)
    }

    /// Zeroes the counts but keeps the entries.
    pub fn reset_counts(&self) {
        self.counts.iter().for_each(|count| count.store(0, Relaxed));
    }
}

impl Event {
    pub(crate) fn new(cause: Cause, context: &'static str, object: &[u8], user: &[u8]) -> Event {
        Event { cause, context, object: shortened(object), username: shortened(user) }
    }

    /// Adds the event to the node's log.
    pub(crate) fn record(
        self,
        log: &DenialLog,
        settings: &Settings,
        client: &ClientRecord,
        now_ms: u64,
    ) {
        log.counts[self.cause as usize].fetch_add(1, Relaxed);
        let mut line = Vec::new();
        client.describe(now_ms, &mut line);
        let mut entries = log.entries();
        let same = entries.iter().take(GROUPING_DEPTH).position(|entry| {
            entry.event == self && now_ms.abs_diff(entry.updated_ms) <= GROUPING_MS
        });
        let (id, count, created_ms) = match same.and_then(|at| entries.remove(at)) {
            Some(entry) => (entry.id, entry.count + 1, entry.created_ms),
            None => (log.next_id.fetch_add(1, Relaxed), 1, now_ms),
        };
        let client_info = shortened(&line);
        entries.push_front(LogEntry {
            event: self,
            id,
            count,
            created_ms,
            updated_ms: now_ms,
            client_info,
        });
        entries.truncate(settings.acllog_max_len.load(Relaxed) as usize);
    }
}

fn shortened(text: &[u8]) -> Vec<u8> {
    text[..text.len().min(TEXT_BYTES_MAX)].to_vec()
}
