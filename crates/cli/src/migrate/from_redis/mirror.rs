//! Makes the target's keys equal to those of a Redis source.
//!
//! DUMP payloads differ for equal values, so the tool decodes each one and computes the digest that
//! the target reports for the same value.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use trefoil_commands::rdb::{KeyCopy, Refused};
use trefoil_migrate::quoted;
use trefoil_replica::DataOrigin;
use trefoil_status::record::rows;
use trefoil_wire::resp::client::Value;

use super::notifications::Notifications;
use super::source::{Expiry, Original, Source};
use crate::migrate::MigrateOptions;
use crate::migrate::check::SKEW_MS_MAX;
use crate::migrate::cluster::Cluster;
use crate::migrate::copier::{Catalog, export, import};
use crate::migrate::keys::{self, BATCH_KEYS, Dump, Key, ask_each, describe, failure};
use crate::progress::{Progress, say};

/// Between two rounds, writes to one key add up to a single copy.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Some changes send no notification, so comparisons are repeated, for a tenth of the time at most.
const COMPARISON_PAUSE_MIN: Duration = Duration::from_secs(5);
const COMPARISON_PAUSE_FACTOR: u32 = 9;
/// Deadlines that are derived from PTTL count as equal if they are this close.
const TTL_TOLERANCE_MS: u64 = 1_000;
const NO_NOTIFICATIONS: &str = "Keys have changed without any keyspace notification, so only the \
    comparisons update the copy. If the service allows it, set notify-keyspace-events to EA.";
const EMPTIED: &str = "is empty, so the target may have the only copy of its keys. To keep them, \
    save them with `trefoil export`, or stop the source and run this command with --cutover \
    --force. To delete them, write any key to that server and repeat this command";

pub(in crate::migrate) struct Mirror<'o> {
    pub(super) source: Source,
    pub(super) target: Cluster,
    pub(super) token: String,
    pub(super) options: &'o MigrateOptions,
    pub(super) notifications: Notifications,
    pub(super) copied: u64,
    /// In a cutover, the first thing that the last comparison had to repair, apart from expiry.
    pub(super) difference: Option<String>,
    /// Keys that were taken from the notifications, and are not copied yet.
    backlog: Vec<(u64, Key)>,
    /// The database that is selected on the target.
    db: u64,
    /// The target's time at the last refresh.
    refreshed: (Instant, u64),
}

impl<'o> Mirror<'o> {
    pub(in crate::migrate) fn start(
        source: Source,
        mut target: Cluster,
        token: String,
        options: &'o MigrateOptions,
    ) -> Result<Mirror<'o>> {
        target.reach_all_keys(options.cutover)?;
        let skipped = options.skip_key.iter().map(|it| it.as_bytes().to_vec()).collect();
        Ok(Mirror {
            notifications: Notifications::subscribe(&source, skipped)?,
            source,
            target,
            token,
            options,
            copied: 0,
            difference: None,
            backlog: Vec::new(),
            db: 0,
            refreshed: (Instant::now(), 0),
        })
    }

    /// Keeps the copy recent until something fails. Sets `has_followed` once the copy is complete.
    pub(in crate::migrate) fn follow(mut self, has_followed: &mut bool) -> Result<()> {
        let (mut is_first, mut has_warned) = (true, false);
        loop {
            let (begun, copied) = (Instant::now(), self.copied);
            self.source.primaries.iter_mut().for_each(|it| it.rested = Duration::ZERO);
            self.compare()?;
            *has_followed = true;
            let (compared_at, took) = (Instant::now(), begun.elapsed());
            if std::mem::take(&mut is_first) {
                let rested = self.source.primaries.iter().map(|it| it.rested).sum();
                say(&format!(
                    "To switch to the new cluster, stop all writers, and then run this command \
                     with --cutover. It compares all keys again, which took {} s at full speed.",
                    took.saturating_sub(rested).as_secs() + 1
                ));
            } else if self.copied > copied
                && self.notifications.changes().writes == 0
                && !std::mem::replace(&mut has_warned, true)
            {
                say(NO_NOTIFICATIONS);
            }
            let pause = COMPARISON_PAUSE_MIN.max(took * COMPARISON_PAUSE_FACTOR);
            while compared_at.elapsed() < pause && !self.notifications.changes().has_gap {
                self.copy_changed()?;
                let waiting = self.backlog.len() + self.notifications.changes().keys.len();
                if self.refresh_if_due()? {
                    say(&format!("following: {} keys copied, {waiting} waiting", self.copied));
                }
                if self.backlog.is_empty() {
                    std::thread::sleep(ROUND_PAUSE);
                }
            }
        }
    }

    /// Fails if either side has new leaders, or if another process has taken over.
    pub(super) fn refresh(&mut self) -> Result<()> {
        self.source.refresh()?;
        self.target.confirm_ownership(&self.token)?;
        self.refreshed = (Instant::now(), self.target.state().number("time-ms").unwrap_or(0));
        Ok(())
    }

    /// This also keeps the source from closing a connection as idle.
    fn refresh_if_due(&mut self) -> Result<bool> {
        let is_due = self.refreshed.0.elapsed() >= REFRESH_INTERVAL;
        is_due.then(|| self.refresh()).transpose().map(|_| is_due)
    }

    /// The target's time at an instant after the last refresh, or slightly less.
    fn time_at(&self, instant: Instant) -> u64 {
        self.refreshed.1 + instant.duration_since(self.refreshed.0).as_millis() as u64
    }

    /// Compares the functions and all keys, and repairs what differs.
    pub(super) fn compare(&mut self) -> Result<()> {
        self.notifications.changes().has_gap = false;
        self.difference = None;
        self.refresh()?;
        self.require_no_emptied_primary()?;
        self.copy_catalog()?;
        // The target comes first, so that removing keys makes room.
        let (limit, copied) = (self.target.databases(), self.copied);
        let (mut scans, mut total, mut done) = (Vec::new(), 0, 0);
        for db in 0..limit {
            self.select(db)?;
            let size = keys::count(self.target.entry())?;
            total += size;
            scans.extend((size > 0).then_some((None, db)));
        }
        for (at, primary) in self.source.primaries.iter_mut().enumerate() {
            for (db, size) in primary.databases(limit)? {
                total += size;
                scans.push((Some(at), db));
            }
        }
        let progress = Progress::counting("comparing", "keys");
        let mut next_copy_at = Instant::now();
        for (primary, db) in scans {
            let mut cursor = b"0".to_vec();
            loop {
                done += self.compare_page(primary, db, &mut cursor)? as u64;
                progress.set(done, total.max(done));
                // Notified keys get half of the time at most, so a comparison ends under any load.
                let begun = Instant::now();
                if begun >= next_copy_at {
                    self.copy_changed()?;
                    next_copy_at = begun + begun.elapsed() * 2;
                }
                self.refresh_if_due()?;
                if cursor == b"0" {
                    break;
                }
            }
        }
        progress.finish();
        self.refresh()?;
        say(&format!("compared all keys, and copied {}", self.copied - copied));
        Ok(())
    }

    /// After a restart without persistence, the target has the only copy of a primary's keys.
    fn require_no_emptied_primary(&mut self) -> Result<()> {
        let (limit, options) = (self.target.databases(), self.options);
        let mut empty = Vec::new();
        for (at, primary) in self.source.primaries.iter_mut().enumerate() {
            empty.extend(primary.is_empty(limit, |key| is_skipped(options, key))?.then_some(at));
        }
        for db in (0..limit).filter(|_| !empty.is_empty()) {
            self.select(db)?;
            let mut cursor = b"0".to_vec();
            loop {
                let mut keys = keys::scan(self.target.entry(), &mut cursor)?;
                keys.retain(|key| !is_skipped(options, key));
                if let Some(at) = self.source.route(keys).into_keys().find(|at| empty.contains(at))
                {
                    bail!("{} of the source {EMPTIED}", self.source.primaries[at].node.address);
                }
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Takes a step in the scan of a primary, or else of the target. Returns the number of keys.
    fn compare_page(&mut self, primary: Option<usize>, db: u64, cursor: &mut Key) -> Result<usize> {
        if let Some(at) = primary {
            let keys = self.source.primaries[at].request(db, |node| keys::scan(node, cursor))?;
            let count = keys.len();
            return self.copy(db, keys).map(|()| count);
        }
        self.select(db)?;
        let keys = keys::scan(self.target.entry(), cursor)?;
        let count = keys.len();
        // An earlier run may have copied a key that this one leaves out.
        let (skipped, keys) = keys.into_iter().partition(|key| is_skipped(self.options, key));
        keys::restore(&mut self.target, &self.token, db, skipped, |_, _| Ok(Dump::ABSENT))?;
        for (at, keys) in self.source.route(keys) {
            let surplus = self.source.primaries[at].request(db, |it| keys::missing(it, &keys))?;
            self.copy(db, surplus)?;
        }
        Ok(count)
    }

    /// Copies one batch of the keys that notifications have named.
    pub(super) fn copy_changed(&mut self) -> Result<()> {
        if self.backlog.is_empty() {
            self.backlog.extend(std::mem::take(&mut self.notifications.changes().keys));
        }
        let batch = self.backlog.split_off(self.backlog.len().saturating_sub(BATCH_KEYS));
        for keys in batch.chunk_by(|a, b| a.0 == b.0) {
            self.copy(keys[0].0, keys.iter().map(|(_, key)| key.clone()).collect())?;
        }
        Ok(())
    }

    fn select(&mut self, db: u64) -> Result<()> {
        if std::mem::replace(&mut self.db, db) != db {
            self.target.entry().ask(&["SELECT", &db.to_string()])?;
        }
        Ok(())
    }

    /// Copies or deletes those of the keys that differ.
    fn copy(&mut self, db: u64, mut keys: Vec<Key>) -> Result<()> {
        keys.retain(|key| !is_skipped(self.options, key));
        let (Some(key), limit) = (keys.first(), self.target.databases()) else { return Ok(()) };
        ensure!(db < limit, "{}: the target has only {limit} databases", failure(db, key));
        self.select(db)?;
        for (at, keys) in self.source.route(keys) {
            for window in self.source.primaries[at].windows(db, &keys)? {
                let values = self.source.primaries[at].read(db, window)?;
                self.repair(db, window, &values)?;
            }
        }
        Ok(())
    }

    fn repair(&mut self, db: u64, keys: &[Key], values: &[Original]) -> Result<()> {
        let deadlines = self.deadlines(keys, values)?;
        let now_ms = self.time_at(Instant::now());
        let digests = ask_each(self.target.entry(), b"MIGRATION.DIGEST", keys)?;
        let mut differing = BTreeMap::new();
        for (at, key) in keys.iter().enumerate() {
            let copy = values[at].as_ref().map(|(it, _)| KeyCopy::of_dump(it, deadlines[at]));
            let copy = copy.transpose().map_err(|why| unreadable(db, key, why))?;
            let copy = copy.and_then(|it| it.live_at(now_ms));
            let digest = copy.as_ref().map_or(Value::Null, |it| Value::bulk(it.digest()));
            if digest == digests[at] {
                continue;
            }
            let deadline = copy.as_ref().and_then(KeyCopy::earliest_deadline);
            if self.options.cutover
                && self.difference.is_none()
                && !self.differs_by_expiry(key, copy.as_ref(), &values[at])?
            {
                self.difference = Some(describe(db, key));
            }
            differing.insert(key.clone(), (copy, digest, deadline));
        }
        self.copied += differing.len() as u64;
        let keys = differing.keys().cloned().collect();
        keys::restore(&mut self.target, &self.token, db, keys, |keys, at| {
            let (copy, digest, deadline) = &differing[&keys[at]];
            let payload = copy.as_ref().map(KeyCopy::encode).unwrap_or_default();
            Ok(Dump { payload, digest: digest.clone(), deadline: *deadline })
        })
    }

    /// The deadline of each key. One that is only estimated stays as the target has it, if it can.
    fn deadlines(&mut self, keys: &[Key], values: &[Original]) -> Result<Vec<Option<u64>>> {
        let is_estimated = values.iter().flatten().any(|it| matches!(it.1, Expiry::After(..)));
        let asked = if is_estimated { keys } else { &[] };
        let stored = ask_each(self.target.entry(), b"PEXPIRETIME", asked)?;
        let deadline = |(at, value): (usize, &Original)| match value.as_ref()?.1 {
            Expiry::Never => None,
            Expiry::At(ms) => Some(ms),
            Expiry::After(instant, ms) => {
                let estimate = self.time_at(instant).saturating_add(ms).min(i64::MAX as u64);
                let stored = stored[at].as_integer().and_then(|it| u64::try_from(it).ok());
                stored.filter(|it| it.abs_diff(estimate) <= TTL_TOLERANCE_MS).or(Some(estimate))
            }
        };
        Ok(values.iter().enumerate().map(deadline).collect())
    }

    /// Whether a key or a field that expires about now can explain a difference. The two sides are
    /// read at different times, and have different clocks.
    fn differs_by_expiry(
        &mut self,
        key: &Key,
        wanted: Option<&KeyCopy<'_>>,
        original: &Original,
    ) -> Result<bool> {
        let own = Dump::parse(self.target.entry().ask(&[&b"MIGRATION.DUMP"[..], key])?)?;
        self.target.refresh()?;
        let times = self.target.members.iter().filter_map(|it| it.state().number("time-ms"));
        let is_estimated = matches!(original, Some((_, Expiry::After(..))));
        let now_ms = times.max().unwrap_or(0) + if is_estimated { TTL_TOLERANCE_MS } else { 0 };
        let wanted = wanted.map(KeyCopy::encode).unwrap_or_default();
        Ok(is_equal_after_expiry(&wanted, &own.payload, now_ms))
    }

    /// Copies the function libraries, and records the data's origin.
    fn copy_catalog(&mut self) -> Result<()> {
        let mut libraries = self.source.libraries()?;
        for [_, name, _] in export(&mut self.target)?.into_iter().filter(|it| it[0] == b"function")
        {
            libraries.entry(name).or_default();
        }
        let mut wanted = Catalog::from_iter(
            libraries.into_iter().map(|(name, code)| [b"function".into(), name, code]),
        );
        let origin =
            if self.source.is_cluster { DataOrigin::Cluster } else { DataOrigin::Standalone };
        wanted.insert([b"origin".into(), DataOrigin::ENTRY.into(), origin.name().into()]);
        if import(&wanted, &mut self.target, &self.token)? {
            self.difference = Some("a function library".into());
        }
        for library in rows(&self.target.entry().ask(&["FUNCTION", "LIST"])?) {
            ensure!(
                !library.records("functions").is_empty(),
                "the library {} does not load on the target, so change or delete it",
                quoted(library.text("library_name").as_bytes())
            );
        }
        Ok(())
    }
}

fn is_skipped(options: &MigrateOptions, key: &[u8]) -> bool {
    options.skip_key.iter().any(|it| it.as_bytes() == key)
}

/// Compares two payloads of [`KeyCopy`] without the parts that either side may have expired.
///
/// The target has expired nothing after `now_ms`. The source's clock can be ahead, but not past a
/// deadline that it still has. A new or renewed deadline is therefore a difference, however near.
fn is_equal_after_expiry(source: &[u8], target: &[u8], now_ms: u64) -> bool {
    let (source, target) = (KeyCopy::decode(source), KeyCopy::decode(target));
    let first = source.as_ref().and_then(KeyCopy::earliest_deadline).unwrap_or(u64::MAX);
    let limit = first.saturating_sub(1).clamp(now_ms, now_ms + SKEW_MS_MAX + TTL_TOLERANCE_MS);
    let digest = |copy: Option<KeyCopy<'_>>| Some(copy?.live_at(limit)?.digest());
    digest(source) == digest(target)
}

fn unreadable(db: u64, key: &[u8], why: Refused) -> anyhow::Error {
    let why = match why {
        Refused::Footer => "its DUMP payload is damaged, or has a newer version than Trefoil reads",
        Refused::Format => "its type is not supported",
    };
    anyhow!("{}: {why}", failure(db, key))
}

#[cfg(test)]
mod tests {
    use trefoil_commands::rdb::{self, Fields};
    use trefoil_store::collection::Field;

    use super::*;

    /// Each field has a name and a deadline. A hash without fields is absent.
    fn hash(fields: &[(&str, u64)]) -> Vec<u8> {
        let mut all = Fields::default();
        for &(name, deadline) in fields {
            all.push(Field { name: name.as_bytes(), value: b"1", deadline: Some(deadline) });
        }
        if all.is_empty() {
            return Vec::new();
        }
        KeyCopy::of_dump(&rdb::encode(&rdb::Value::Hash(all)), None).unwrap().encode()
    }

    #[test]
    fn a_near_deadline_excuses_only_the_expiry_itself() {
        let is_equal = |source: &[(&str, u64)], target: &[(&str, u64)]| {
            is_equal_after_expiry(&hash(source), &hash(target), 10_000)
        };
        let (past, near, far) = (("a", 10_000), ("a", 10_500), ("b", 99_000));
        assert!(is_equal(&[past, far], &[far]), "expired on the target");
        assert!(is_equal(&[far], &[near, far]) && is_equal(&[], &[near]), "expired on the source");
        assert!(!is_equal(&[near], &[]), "created");
        assert!(!is_equal(&[("a", 10_600)], &[near]), "renewed");
        assert!(!is_equal(&[], &[near, far]), "deleted");
        assert!(!is_equal(&[past, far], &[("c", 99_000)]), "another field was written");
    }
}
