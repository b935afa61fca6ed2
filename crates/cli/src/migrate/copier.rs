//! Makes the target's keys equal to the source's: it compares all of them once, and then copies the
//! current value of each key that the changes feed names.
//!
//! Invariant: after the comparison, each key is equal in both clusters, or in `changed`, or has an
//! event after `cursor`. Every copy is read back and verified.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use trefoil_replica::feed::change_slots::Slot;
use trefoil_status::record::Record;
use trefoil_store::internal_keys::is_internal_key;
use trefoil_wire::resp::client::Value;

use super::MigrateOptions;
use super::cluster::{Cluster, Temporary};
use super::keys::{BATCH_KEYS, Dump, Key, bytes, count, for_each_key, missing, restore, scan};
use crate::progress::{Progress, say};

/// The start of the name of the slot that keeps the source's log.
pub(super) const SLOT_PREFIX: &str = Slot::MIGRATION_PREFIX;
/// The changed keys that are remembered before they must be copied.
const CHANGED_MAX: usize = 200_000;
const ACK_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Copier<'o> {
    pub(super) source: Cluster,
    pub(super) target: Cluster,
    pub(super) token: String,
    pub(super) copied: u64,
    /// When a cutover began to hold writes.
    pub(super) paused_at: Option<Instant>,
    /// The databases and keys of the streams that feed slots append to.
    pub(super) streams: Vec<(u64, Key)>,
    /// The changes read so far, apart from those that go on while writes are held: expiry, and the
    /// appends to these streams.
    pub(super) writes: u64,
    pub(super) options: &'o MigrateOptions,
    slot: String,
    cursor: Vec<u8>,
    acknowledged_at: Instant,
    changed: BTreeMap<u64, BTreeSet<Key>>,
    /// The databases that have not been compared since the start, a flush or a swap.
    uncompared: BTreeSet<u64>,
}

impl<'o> Copier<'o> {
    /// Starts reading the feed, and makes the first complete pass.
    pub(super) fn start(
        mut source: Cluster,
        mut target: Cluster,
        token: String,
        options: &'o MigrateOptions,
    ) -> Result<Copier<'o>> {
        if options.cutover {
            source.require_all()?;
            target.require_all()?;
        }
        source.reach_all_keys(options.cutover)?;
        target.reach_all_keys(options.cutover)?;
        let slot = slot_of(&target);
        drop_slot(&mut source, &slot)?;
        let cursor = bytes(&source.entry().ask(&["CHANGES", "SLOT", "CREATE", &slot])?)?;
        if options.cutover {
            // Whichever replica is scanned then has all keys from before the cursor.
            source.barrier()?;
        }
        let uncompared = (0..source.databases()).collect();
        let (acknowledged_at, changed) = (Instant::now(), BTreeMap::new());
        let mut copier = Copier {
            source,
            target,
            token,
            copied: 0,
            paused_at: None,
            streams: Vec::new(),
            writes: 0,
            options,
            slot,
            cursor,
            acknowledged_at,
            changed,
            uncompared,
        };
        say("comparing all keys");
        copier.catch_up()?;
        say(&format!("compared all keys, and copied {}", copier.copied));
        Ok(copier)
    }

    /// Copies all that was written before the call.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        loop {
            while let Some(db) = self.uncompared.pop_first() {
                self.compare(db)?;
            }
            self.read_feed()?;
            self.copy_changed()?;
            self.acknowledge()?;
            if self.uncompared.is_empty() {
                return Ok(());
            }
        }
    }

    /// Like [`Copier::catch_up`], while writes are paused. It gives up instead of comparing.
    pub(super) fn drain(&mut self) -> Result<()> {
        self.read_feed()?;
        ensure!(self.uncompared.is_empty(), Temporary("a database was flushed or swapped".into()));
        self.copy_changed()
    }

    /// Fails once writes have been held for too long.
    pub(super) fn check_pause(&self) -> Result<()> {
        let ms = self.options.max_pause;
        ensure!(
            self.paused_at.is_none_or(|at| at.elapsed() < Duration::from_millis(ms)),
            "the cutover was given up, because writes would pause for over {ms} ms; raise \
             --max-pause, or try again with fewer writes to large keys"
        );
        Ok(())
    }

    pub(super) fn copy_catalog(&mut self) -> Result<()> {
        copy_catalog(&mut self.source, &mut self.target, &self.token).map(drop)
    }

    /// Notes the keys that have changed, without copying them unless there are very many.
    pub(super) fn read_feed(&mut self) -> Result<()> {
        loop {
            self.check_pause()?;
            let words: [&[u8]; 6] =
                [b"CHANGES", b"READ", &self.cursor, b"KEYS", b"COUNT", b"10000"];
            let reply = self.source.entry().ask(&words)?;
            let Some([cursor, Value::Array(events), _, caught_up]) = reply.as_elements() else {
                bail!("invalid reply to CHANGES READ");
            };
            for event in events.iter().map(Record::new) {
                let db = event.number("db").context("an event has no database")?;
                let key = event.get("key").map(bytes).transpose()?;
                let is_append = key.as_ref().is_some_and(|key| {
                    is_internal_key(key) || self.streams.iter().any(|it| it.0 == db && it.1 == *key)
                });
                self.writes += u64::from(!is_append && event.text("cause") != "expiry");
                match key {
                    Some(key) => _ = self.changed.entry(db).or_default().insert(key),
                    None => self.uncompared.extend([db].into_iter().chain(event.number("other"))),
                }
            }
            let databases = self.source.databases();
            self.uncompared.retain(|db| *db < databases);
            self.cursor = bytes(cursor)?;
            if caught_up.as_integer() == Some(1) {
                return Ok(());
            }
            if self.changed.values().map(BTreeSet::len).sum::<usize>() >= CHANGED_MAX {
                self.copy_changed()?;
                self.acknowledge()?;
                say(&format!("catching up with the source: {} keys copied", self.copied));
            } else if events.is_empty() {
                // The rest of the log is not committed yet.
                self.source.refresh()?;
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    /// Releases the log. No attempt resumes from the slot, so this need not wait for the copies.
    fn acknowledge(&mut self) -> Result<()> {
        if self.acknowledged_at.elapsed() >= ACK_INTERVAL {
            let words: [&[u8]; 5] =
                [b"CHANGES", b"SLOT", b"ACK", self.slot.as_bytes(), &self.cursor];
            self.source.entry().ask(&words)?;
            self.acknowledged_at = Instant::now();
        }
        Ok(())
    }

    fn select(&mut self, db: u64) -> Result<()> {
        let words = ["SELECT", &db.to_string()];
        self.source.entry().ask(&words)?;
        self.target.entry().ask(&words).map(drop)
    }

    /// Removes the keys that only the target has, and then copies those that differ.
    fn compare(&mut self, db: u64) -> Result<()> {
        self.select(db)?;
        for key in &self.options.skip_key {
            // An earlier run may have copied it.
            let words: [&[u8]; 4] =
                [b"MIGRATION.RESTORE", key.as_bytes(), self.token.as_bytes(), b""];
            self.target.entry().ask(&words)?;
        }
        let (total, mut done) = (count(self.source.entry())? + count(self.target.entry())?, 0);
        let progress = (total > BATCH_KEYS as u64).then(|| Progress::counting("comparing", "keys"));
        for scans_source in [false, true] {
            let mut cursor = b"0".to_vec();
            loop {
                let cluster = if scans_source { &mut self.source } else { &mut self.target };
                let keys = scan(cluster.entry(), &mut cursor)?;
                for batch in keys.chunks(BATCH_KEYS) {
                    let differing = if scans_source {
                        self.differing(batch)?
                    } else {
                        missing(self.source.entry(), batch)?
                    };
                    self.copy(db, differing)?;
                }
                done += keys.len() as u64;
                progress.iter().for_each(|progress| progress.set(done, total.max(done)));
                if cursor == b"0" {
                    break;
                }
                if self.acknowledged_at.elapsed() >= ACK_INTERVAL {
                    self.read_feed()?;
                    self.acknowledge()?;
                    self.select(db)?;
                }
            }
        }
        progress.iter().for_each(Progress::finish);
        Ok(())
    }

    fn differing(&mut self, keys: &[Key]) -> Result<Vec<Key>> {
        let request = for_each_key(b"MIGRATION.DIGEST", keys);
        let (source, target) = (self.source.entry(), self.target.entry());
        source.send(&request)?;
        target.send(&request)?;
        let mut found = Vec::new();
        for key in keys {
            if source.receive()? != target.receive()? {
                found.push(key.clone());
            }
        }
        Ok(found)
    }

    fn copy_changed(&mut self) -> Result<()> {
        for (db, keys) in std::mem::take(&mut self.changed) {
            self.select(db)?;
            Vec::from_iter(keys)
                .chunks(BATCH_KEYS)
                .try_for_each(|keys| self.copy(db, keys.to_vec()))?;
        }
        Ok(())
    }

    /// Copies keys of the selected database.
    fn copy(&mut self, db: u64, mut keys: Vec<Key>) -> Result<()> {
        self.check_pause()?;
        keys.retain(|key| self.options.skip_key.iter().all(|it| it.as_bytes() != key));
        self.copied += keys.len() as u64;
        let source = self.source.entry();
        restore(&mut self.target, &self.token, db, keys, |keys, at| {
            if at == 0 {
                source.send(&for_each_key(b"MIGRATION.DUMP", keys))?;
            }
            Dump::parse(source.receive()?)
        })
    }
}

/// The name of the source's slot for the migration into this cluster.
pub(super) fn slot_of(target: &Cluster) -> String {
    format!("{SLOT_PREFIX}{}", target.state().text("import-id"))
}

/// Drops a slot, if it exists.
pub(super) fn drop_slot(source: &mut Cluster, name: &str) -> Result<()> {
    match source.entry().ask(&["CHANGES", "SLOT", "DROP", name]) {
        Err(error) if !error.to_string().contains("replied: NOSLOT") => Err(error),
        _ => Ok(()),
    }
}

/// Entries of the catalog, each as a kind, a name and a value. An empty value is a deletion.
pub(super) type Catalog = BTreeSet<[Vec<u8>; 3]>;

/// The stored users, the functions, the scheduled flush and the data's origin.
pub(super) fn export(cluster: &mut Cluster) -> Result<Catalog> {
    let reply = cluster.entry().ask(&["MIGRATION", "EXPORT"])?;
    let (entries, _) =
        reply.as_elements().context("invalid reply to MIGRATION EXPORT")?.as_chunks();
    entries
        .iter()
        .map(|[kind, name, value]| Ok([bytes(kind)?, bytes(name)?, bytes(value)?]))
        .collect()
}

/// Copies the entries of [`export`] that differ. Returns whether there were any.
pub(super) fn copy_catalog(
    source: &mut Cluster,
    target: &mut Cluster,
    token: &str,
) -> Result<bool> {
    import(&export(source)?, target, token)
}

/// Stores the entries that the target lacks. Returns whether there were any.
pub(super) fn import(wanted: &Catalog, target: &mut Cluster, token: &str) -> Result<bool> {
    let mut missing = Vec::from_iter(wanted - &export(target)?);
    // This connection may be logged in as the default user, and lose its permissions with that.
    missing.sort_by_key(|[_, name, _]| name == b"default");
    for [kind, name, value] in &missing {
        target.entry().ask(&[&b"MIGRATION"[..], b"IMPORT", token.as_bytes(), kind, name, value])?;
    }
    Ok(!missing.is_empty())
}
