//! Makes the target's keys equal to the source's: it compares all of them once, and then copies the
//! current value of each key that the changes feed names.
//!
//! Invariant: after the comparison, each key is equal in both clusters, or in `changed`, or has an
//! event after `cursor`. Every copy is read back and verified.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use trefoil_migrate::quoted;
use trefoil_replica::feed::change_slots::Slot;
use trefoil_status::record::Record;
use trefoil_store::internal_keys::is_internal_key;
use trefoil_wire::resp::client::{Value, encode_command};

use super::MigrateOptions;
use super::cluster::{Cluster, Member, Temporary};
use crate::progress::{Progress, say};

/// The start of the name of the slot that keeps the source's log.
pub(super) const SLOT_PREFIX: &str = Slot::MIGRATION_PREFIX;
const BATCH_KEYS: usize = 1_000;
/// Values are sent on once this many bytes have arrived.
const REQUEST_BYTES: usize = 1 << 20;
/// The changed keys that are remembered before they must be copied.
const CHANGED_MAX: usize = 200_000;
/// A copy can merge with a late write of an earlier attempt, and is then repeated.
const COPIES_MAX: u32 = 3;
const ACK_INTERVAL: Duration = Duration::from_secs(2);
const TARGET_FULL: &str = "the target has too little memory, and evicts nothing before the \
    cutover; raise its maxmemory with `trefoil config set`, and repeat this command";

type Key = Vec<u8>;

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
        let uncompared = (0..source.state().number("databases").unwrap_or(1)).collect();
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

    pub(super) fn confirm_ownership(&mut self) -> Result<()> {
        self.target.refresh()?;
        let is_owner = self.target.state().text("import-token") == self.token;
        ensure!(is_owner, Temporary("the target has a newer claim".into()));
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
            let databases = self.source.state().number("databases").unwrap_or(1);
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
        let size = |it: &mut Cluster| {
            anyhow::Ok(it.entry().ask(&["DBSIZE"])?.as_integer().unwrap_or(0).unsigned_abs())
        };
        let (total, mut done) = (size(&mut self.source)? + size(&mut self.target)?, 0);
        let progress = (total > BATCH_KEYS as u64).then(|| Progress::counting("comparing", "keys"));
        for scans_source in [false, true] {
            let mut cursor = b"0".to_vec();
            loop {
                let cluster = if scans_source { &mut self.source } else { &mut self.target };
                let keys = scan(cluster.entry(), &mut cursor)?;
                for batch in keys.chunks(BATCH_KEYS) {
                    let differing =
                        if scans_source { self.differing(batch)? } else { self.surplus(batch)? };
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

    fn surplus(&mut self, keys: &[Key]) -> Result<Vec<Key>> {
        self.source.entry().send(&for_each_key(b"EXISTS", keys))?;
        let mut found = Vec::new();
        for key in keys {
            if self.source.entry().receive()?.as_integer() == Some(0) {
                found.push(key.clone());
            }
        }
        Ok(found)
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
        for _ in 0..COPIES_MAX {
            keys = self.copy_once(db, keys)?;
        }
        let Some(key) = keys.first() else { return Ok(()) };
        self.confirm_ownership()?;
        bail!("{}: the copy differs from the original", failure(db, key))
    }

    /// Returns the keys whose copies differ.
    fn copy_once(&mut self, db: u64, keys: Vec<Key>) -> Result<Vec<Key>> {
        let (source, target) = (self.source.entry(), self.target.entry());
        let about = |key: &Key, result: Result<Value>| match result {
            Err(error) if error.to_string().contains("of the target replied: OOM") => {
                Err(error.context(TARGET_FULL))
            }
            Err(error) if error.to_string().contains("replied: MISCONF") => Err(error),
            Err(error) if !error.is::<Temporary>() => Err(error.context(failure(db, key))),
            other => other,
        };
        source.send(&for_each_key(b"MIGRATION.DUMP", &keys))?;
        let (mut request, mut expected) = (Vec::new(), Vec::new());
        for key in &keys {
            let dump = about(key, source.receive())?;
            let (payload, digest, deadline) = match (&dump, dump.as_elements()) {
                (Value::Null, _) => (&[][..], Value::Null, -1),
                (_, Some([Value::Bulk(payload), digest, Value::Integer(deadline)])) => {
                    (&payload[..], digest.clone(), *deadline)
                }
                _ => bail!("invalid reply to MIGRATION.DUMP"),
            };
            let limit = target.state().number("value-bytes-max").unwrap_or(u64::MAX);
            ensure!(
                payload.len() as u64 <= limit,
                "{}: it has {} bytes; raise proto-max-bulk-len and client-query-buffer-limit on the target",
                failure(db, key),
                payload.len()
            );
            encode_command(
                &mut request,
                &[b"MIGRATION.RESTORE", key, self.token.as_bytes(), payload],
            );
            expected.push((digest, u64::try_from(deadline).ok()));
            if request.len() >= REQUEST_BYTES {
                target.send(&std::mem::take(&mut request))?;
            }
        }
        target.send(&request)?;
        keys.iter().try_for_each(|key| about(key, target.receive()).map(drop))?;
        target.send(&for_each_key(b"MIGRATION.DIGEST", &keys))?;
        let mut differing = Vec::new();
        for (key, (digest, deadline)) in keys.into_iter().zip(expected) {
            if target.receive()? != digest {
                differing.push((key, deadline));
            }
        }
        if !differing.is_empty() {
            // The key or one of its fields may have expired in between.
            self.target.refresh()?;
            let now_ms =
                self.target.members.iter().filter_map(|it| it.state().number("time-ms")).max();
            differing.retain(|(_, deadline)| deadline.is_none() || *deadline > now_ms);
        }
        Ok(differing.into_iter().map(|(key, _)| key).collect())
    }
}

fn failure(db: u64, key: &[u8]) -> String {
    format!("cannot copy key {} in database {db} (see --skip-key)", quoted(key))
}

fn bytes(value: &Value) -> Result<Vec<u8>> {
    value.as_bytes().map(Vec::from).context("a reply has no string where one is expected")
}

fn for_each_key(command: &[u8], keys: &[Key]) -> Vec<u8> {
    let mut request = Vec::new();
    keys.iter().for_each(|key| encode_command(&mut request, &[command, key]));
    request
}

/// Returns the next keys, and advances the cursor.
fn scan(node: &mut Member, cursor: &mut Vec<u8>) -> Result<Vec<Key>> {
    let count = BATCH_KEYS.to_string();
    let reply = node.ask(&[&b"SCAN"[..], cursor, b"COUNT", count.as_bytes()])?;
    let Some([next, Value::Array(keys)]) = reply.as_elements() else {
        bail!("invalid reply to SCAN")
    };
    *cursor = bytes(next)?;
    // In order, keys of one home are together, so a pipeline rarely changes its region.
    Ok(keys.iter().map(bytes).collect::<Result<BTreeSet<_>>>()?.into_iter().collect())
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

/// The stored users, the functions, the scheduled flush and the data's origin, each as a kind, a
/// name and a value.
pub(super) fn export(cluster: &mut Cluster) -> Result<BTreeSet<[Vec<u8>; 3]>> {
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
    let (wanted, present) = (export(source)?, export(target)?);
    let mut missing = Vec::from_iter(&wanted - &present);
    // This connection may be logged in as the default user, and lose its permissions with that.
    missing.sort_by_key(|[_, name, _]| name == b"default");
    for [kind, name, value] in &missing {
        target.entry().ask(&[&b"MIGRATION"[..], b"IMPORT", token.as_bytes(), kind, name, value])?;
    }
    Ok(!missing.is_empty())
}
