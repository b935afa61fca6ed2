//! The alerts about jobs that were popped twice, locks that were granted twice, and stream entries
//! that readers have missed.

use trefoil_clock::SortedMap;

use super::Status;
use super::alerts::{Found, Health, Kind};
use super::homes::against_duplicates;
use crate::answer::Answer;
use crate::reader::HIDDEN;
use crate::report::DuplicatedKey;
use crate::text::span;

/// The most keys that an alert names, and the most characters of each.
const NAMED_MAX: usize = 5;
const KEY_CHARS_MAX: usize = 100;

const USE_QUORUMS: &str = "use majority quorums (r and w quorum, sloppy no), and give the keys of \
                           one command a common {tag}; see docs/applications.md";
const ARE_LOCAL: &str = "these keys are local, so every region runs their commands; to have one \
                         region run them, undo that";
const HAS_HOME: &str = "these keys have a home now; if the counts still rise, check that all \
                        regions are within guarantee P24";
const ARE_HIDDEN: &str = "for the remedy, run trefoil status as a user who may read all keys";

/// The keys that any node reports, the most recent first. Several nodes find the same duplicate,
/// so each key has the highest count.
pub(super) fn duplicated_keys(answers: &[&Answer]) -> Vec<DuplicatedKey> {
    let mut merged = SortedMap::new();
    for row in answers.iter().flat_map(|answer| &answer.report.duplicates) {
        let all = merged.entry((&row.kind, row.db, &row.key)).or_insert_with(|| row.clone());
        (all.count, all.age_ms) = (all.count.max(row.count), all.age_ms.min(row.age_ms));
    }
    let mut keys = Vec::from_iter(merged.into_values());
    keys.sort_by_key(|key| key.age_ms);
    keys
}

pub(super) fn about_duplicates(status: &Status, answers: &[&Answer], found: &mut Found) {
    let kinds = [
        (
            Kind::DuplicatePop,
            "duplicate-pop",
            "popped the same elements, so jobs may have run twice",
        ),
        (Kind::DuplicateLock, "duplicate-lock", "granted the same locks"),
        (
            Kind::LateEntry,
            "late-entry",
            "added to the same streams, so XREAD or XRANGE has skipped entries that arrived late",
        ),
    ];
    let all = duplicated_keys(answers);
    for (kind, name, what) in kinds {
        let keys = Vec::from_iter(all.iter().filter(|key| key.kind == name));
        let reports = |it: &&&Answer| it.report.duplicates.iter().any(|key| key.kind == name);
        let Some((newest, reporter)) = keys.first().zip(answers.iter().find(reports)) else {
            continue;
        };
        let named = Vec::from_iter(keys.iter().take(NAMED_MAX).map(|key| describe(key))).join(", ");
        let more = if keys.len() > NAMED_MAX { " and more" } else { "" };
        let age = span(newest.age_ms);
        // The remedy depends on the rules that match the keys.
        let is_hidden = keys.iter().any(|it| it.key.0 == HIDDEN.as_bytes())
            || status.homes.iter().any(|it| it.rule.hidden_id.is_some());
        let remedies = || if is_hidden { Vec::new() } else { against_duplicates(status, &keys) };
        let remedies = (status.mode != "leaderless").then(remedies);
        let (replicas, advice) = match remedies.as_deref() {
            None => ("nodes", USE_QUORUMS),
            Some(_) if is_hidden => ("regions", ARE_HIDDEN),
            Some([]) => ("regions", HAS_HOME),
            Some(_) => ("regions", ARE_LOCAL),
        };
        let text = format!("two {replicas} {what}: {named}{more}; last found {age} ago");
        found.at(&reporter.contact.address).add_verbatim(
            kind,
            Health::Degraded,
            text,
            advice.into(),
        );
        found.suggest(remedies.unwrap_or_default());
    }
}

fn describe(DuplicatedKey { db, key, count, .. }: &DuplicatedKey) -> String {
    let key = String::from_utf8_lossy(&key.0);
    let shown: String = key.chars().take(KEY_CHARS_MAX).collect();
    let cut = if shown.len() < key.len() { "..." } else { "" };
    let db = if *db == 0 { String::new() } else { format!(" in db {db}") };
    format!("{shown:?}{cut}{db} ({count})")
}
