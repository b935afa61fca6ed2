//! Finds the prefixes whose commands have waited longest for the default home.
//!
//! Clients choose the keys, so the table is bounded by the Space-Saving algorithm (Metwally et
//! al., 2005): a new prefix replaces the lightest one, and starts with its weight.

use std::sync::Mutex;

use trefoil_clock::RegionId;

use super::Prefix;
use crate::sync::lock;

const ENTRIES_MAX: usize = 32;
/// A longer prefix is cut, so it still matches its keys.
const PREFIX_BYTES_MAX: usize = 64;

/// Celery and Sidekiq use these keys together with others that share no prefix with them.
const UNPREFIXED_KEYS: [&str; 6] =
    ["celery", "unacked", "unacked_index", "unacked_mutex", "schedule", "retry"];
const UNPREFIXED_STARTS: [&str; 3] = ["queue:", "celery-task", "_kombu."];
/// Celery puts this between the name of a queue and a priority.
const CELERY_PRIORITY: &[u8] = b"\x06\x16";
/// The scripts and transactions of BullMQ and RQ use any keys under these prefixes.
const LIBRARY_PREFIXES: [&str; 2] = ["bull:", "rq:"];

/// One prefix's figures since it entered the table, so they are never too high.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PrefixWait {
    /// The keys.
    pub prefix: Prefix,
    /// The commands that the default home has answered.
    pub commands: u64,
    /// The sum of their latencies, without blocking commands.
    pub waited_ms: u64,
    /// `commands` plus `waited_ms`, plus the weight of the entry that it replaced.
    weight: u64,
}

/// The waits of one node's clients.
#[derive(Default)]
pub struct Waits(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The region that was waited for. The figures say nothing about another default home.
    home: RegionId,
    entries: Vec<PrefixWait>,
}

impl Waits {
    /// The prefix under which a command on `key` is counted.
    #[must_use]
    pub fn prefix_of(db: u8, key: &[u8]) -> Prefix {
        Prefix { db, bytes: guess_prefix(&key[..key.len().min(PREFIX_BYTES_MAX)]).into() }
    }

    /// Counts a reply from the default home.
    pub fn on_reply(&self, home: RegionId, prefix: Prefix, waited_ms: u64) {
        let mut table = lock(&self.0);
        if table.home != home {
            *table = Table { home, entries: Vec::new() };
        }
        let entries = &mut table.entries;
        let at = entries.iter().position(|it| it.prefix == prefix).unwrap_or_else(|| {
            let mut weight = 0;
            if entries.len() == ENTRIES_MAX {
                let lightest = (0..ENTRIES_MAX).min_by_key(|at| entries[*at].weight);
                weight = entries.swap_remove(lightest.unwrap_or(0)).weight;
            }
            entries.push(PrefixWait { prefix, commands: 0, waited_ms: 0, weight });
            entries.len() - 1
        });
        let entry = &mut entries[at];
        entry.commands += 1;
        entry.waited_ms += waited_ms;
        entry.weight += waited_ms + 1;
    }

    /// The prefixes that have waited for `home`, the longest wait first.
    #[must_use]
    pub fn longest(&self, home: RegionId) -> Vec<PrefixWait> {
        let table = lock(&self.0);
        let mut entries = if table.home == home { table.entries.clone() } else { Vec::new() };
        entries.sort_by_key(|it| std::cmp::Reverse((it.waited_ms, it.commands)));
        entries
    }
}

/// A prefix of a key that probably also covers the keys that are used together with it.
fn guess_prefix(key: &[u8]) -> &[u8] {
    let starts_with = |start: &&str| key.starts_with(start.as_bytes());
    let find = |part: &[u8]| key.windows(part.len()).position(|it| it.eq_ignore_ascii_case(part));
    let through = |separators: &[u8], from: usize| {
        (from..key.len()).find(|at| separators.contains(&key[*at])).map(|at| at + 1)
    };
    let is_unprefixed = UNPREFIXED_KEYS.iter().any(|it| it.as_bytes() == key)
        || UNPREFIXED_STARTS.iter().any(starts_with);
    let length = (is_unprefixed.then_some(0))
        .or_else(|| LIBRARY_PREFIXES.into_iter().find(starts_with).map(str::len))
        .or_else(|| through(b"}", 1).filter(|_| key.starts_with(b"{")))
        .or_else(|| through(b":", find(b"lock")?))
        .or_else(|| through(b":", 1))
        .or_else(|| find(CELERY_PRIORITY).or_else(|| find(b".celery.pidbox")).map(|_| 0))
        .or_else(|| through(b"-_./", 1));
    &key[..length.unwrap_or(key.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_follow_the_conventions_of_libraries() {
        for (key, prefix) in [
            ("celery", ""),
            ("emails\x06\x163", ""),
            ("queue:default", ""),
            ("schedule", ""),
            ("{jobs}celery\x06\x163", "{jobs}"),
            ("bull:unlock:wait", "bull:"),
            ("rq:queue:default", "rq:"),
            ("shop:locks:order:7", "shop:locks:"),
            ("order:7:lock", "order:"),
            ("lock-7", "lock-"),
            ("jobs", "jobs"),
            ("", ""),
        ] {
            assert_eq!(guess_prefix(key.as_bytes()), prefix.as_bytes(), "{key:?}");
        }
    }

    #[test]
    fn a_busy_prefix_outlasts_many_rare_ones() {
        let (waits, home) = (Waits::default(), RegionId(1));
        for at in 0..1_000 {
            waits.on_reply(
                home,
                Waits::prefix_of(0, format!("{at}{}", "x".repeat(99)).as_bytes()),
                80,
            );
            if at >= 500 && at % 5 == 0 {
                waits.on_reply(home, Waits::prefix_of(0, format!("views:{at}").as_bytes()), 80);
            }
        }
        let found = waits.longest(home);
        assert_eq!(found[0].prefix.bytes, b"views:");
        assert_eq!((found[0].commands, found[0].waited_ms), (100, 8_000));
        assert_eq!((found.len(), found[1].prefix.bytes.len()), (ENTRIES_MAX, PREFIX_BYTES_MAX));
        assert_eq!(waits.longest(RegionId(2)), []);
    }
}
