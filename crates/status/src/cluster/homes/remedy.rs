//! The `trefoil home` commands that alerts suggest.
//!
//! Clients choose the keys, and operators paste these commands into a shell. So a prefix appears
//! either in single quotes, with only characters that every shell takes literally there, or in hex.

use trefoil_clock::SortedSet;

use crate::cluster::Status;
use crate::cluster::access::quote;
use crate::report::{DuplicatedKey, HomeRule, KeyBytes};

/// Celery and Sidekiq use these keys together with others that share no prefix with them.
const UNPREFIXED_KEYS: [&str; 6] =
    ["celery", "unacked", "unacked_index", "unacked_mutex", "schedule", "retry"];
const UNPREFIXED_STARTS: [&str; 3] = ["queue:", "celery-task", "_kombu."];
/// Celery puts this between the name of a queue and a priority.
const CELERY_PRIORITY: &[u8] = b"\x06\x16";
/// The scripts and transactions of BullMQ and RQ use any keys under these prefixes.
const LIBRARY_PREFIXES: [&str; 2] = ["bull:", "rq:"];

/// The command that gives a rule's keys this home, or none. It lacks `--force`, so a forced change
/// first prints its risks.
pub(super) fn change_command(
    status: &Status,
    HomeRule { prefix, db, .. }: &HomeRule,
    home: Option<&str>,
    without: &SortedSet<&str>,
) -> String {
    let mut words = vec![match home {
        Some(home) => format!("home set {} {}", prefix_words(&prefix.0), quote(home)),
        None => format!("home remove {}", prefix_words(&prefix.0)),
    }];
    words.extend((*db != 0).then(|| format!("--db {db}")));
    let lost = Vec::from_iter(without.iter().copied()).join(",");
    words.extend((!lost.is_empty()).then(|| format!("--without {}", quote(&lost))));
    status.access.trefoil(&words.join(" "), &status.local.address)
}

pub(super) fn prefix_words(prefix: &[u8]) -> String {
    let is_literal = |byte: &u8| byte.is_ascii_graphic() && !b"'\\!".contains(byte);
    if prefix.iter().all(is_literal) && !prefix.starts_with(b"-") {
        return quote(&String::from_utf8_lossy(prefix));
    }
    format!("--hex {}", hex::encode(prefix))
}

/// The commands that give the keys of one `kind` a home in the asked region, unless they have one.
pub(in crate::cluster) fn against_duplicates(
    status: &Status,
    all: &[DuplicatedKey],
    kind: &str,
) -> Vec<String> {
    let has_home = |it: &DuplicatedKey| {
        let mut rules = status.homes.iter().map(|it| &it.rule).filter(|it| it.region.is_some());
        rules.any(|rule| rule.db == it.db && it.key.0.starts_with(&rule.prefix.0))
    };
    let homeless = || all.iter().filter(|it| !has_home(it));
    let guesses = SortedSet::from_iter(homeless().map(|it| (it.db, guess_prefix(&it.key.0))));
    // The first match is the shortest, so one rule covers a library's queues and its locks.
    let chosen = homeless().filter(|it| it.kind == kind).filter_map(|it| {
        guesses.iter().find(|(db, prefix)| *db == it.db && it.key.0.starts_with(prefix))
    });
    let command = |&(db, prefix): &(u64, &[u8])| {
        let rule = HomeRule { db, prefix: KeyBytes(prefix.into()), ..HomeRule::default() };
        change_command(status, &rule, Some(&status.local.name), &SortedSet::new())
    };
    SortedSet::from_iter(chosen).into_iter().map(command).collect()
}

/// A prefix of a key that probably also covers the keys that are used together with it.
pub(super) fn guess_prefix(key: &[u8]) -> &[u8] {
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
