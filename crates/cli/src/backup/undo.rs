//! `trefoil backup undo`: compares a restore point with a running cluster, and copies keys back.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use trefoil_backup::Error;
use trefoil_backup::point::now_ms;
use trefoil_backup::restore::Restore;
use trefoil_backup::undo::{OldKey, Verdict, each_batch};
use trefoil_wire::resp::client::Value;

use super::evictions::Evictions;
use super::options::{Archive, RestorePoint};
use super::own_branch::open_for;
use crate::connection::Connection;
use crate::progress::{Progress, say};
use crate::target::Target;
use crate::transfer::connect;

const TIMEOUT: Duration = Duration::from_secs(600);
const CHECK_BATCH_KEYS: usize = 1_000;

#[derive(Args, Debug)]
pub(crate) struct UndoOptions {
    #[command(flatten)]
    archive: Archive,
    /// The keys to copy back, as a glob pattern; '*' means all. May be repeated.
    #[arg(long = "match", value_name = "PATTERN", required = true)]
    patterns: Vec<OsString>,
    /// Copy only the keys of this database. [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..16))]
    db: Option<u8>,
    /// Only compare, and list the keys that would be copied.
    #[arg(long)]
    dry_run: bool,
    /// Also replace keys that have changed since the restore point.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    point: RestorePoint,
    #[command(flatten)]
    target: Target,
}

struct Undo<'o> {
    options: &'o UndoOptions,
    /// Opened after the restore point is loaded, which may take longer than the idle timeout.
    connection: Option<Connection>,
    copied: u64,
    changed: u64,
    identical: u64,
    /// The keys that were copied or found identical.
    present: Vec<Present>,
}

/// A key that is supposed to exist when the command ends.
struct Present {
    db: u8,
    name: Vec<u8>,
    deadline: Option<u64>,
    is_copied: bool,
}

impl Present {
    fn copied(db: u8, key: &OldKey) -> Present {
        Present { db, name: key.name.clone(), deadline: key.deadline, is_copied: true }
    }
}

pub(super) fn run(options: &UndoOptions) -> Result<()> {
    let mut request = options.point.request();
    let (location, inventory) =
        open_for(&options.target, &options.archive.root()?, &mut request.branches)?;
    connect(&options.target)?;
    let evictions = (!options.dry_run).then(|| Evictions::watch(&options.target));
    let progress = Progress::new("loading");
    let on_progress = |done, total| progress.set(done, total);
    let restore = Restore::plan(&location, &inventory, &request, &on_progress)?;
    let patterns: Vec<Vec<u8>> =
        options.patterns.iter().map(|it| it.as_encoded_bytes().into()).collect();
    let mut undo = Undo {
        options,
        connection: None,
        copied: 0,
        changed: 0,
        identical: 0,
        present: Vec::new(),
    };
    let restored = each_batch(&restore, options.db, &patterns, |db, keys| {
        progress.finish();
        undo.batch(db, keys).map_err(|error| Error::Source(format!("{error:#}")))
    });
    progress.finish();
    let restored = restored.with_context(|| {
        format!("stopped after {} keys; it is safe to repeat the command", undo.copied)
    })?;
    super::restore::describe(&restored);
    super::restore::describe_expired(restore.expired(), request.expiry_policy);
    let evicted = evictions.map_or(Some(0), |evictions| evictions.since());
    let lost =
        if evicted == Some(0) { 0 } else { undo.recount().context("cannot recount the keys")? };
    let Undo { copied, changed, identical, .. } = undo;
    let verb = if options.dry_run { "to copy back" } else { "copied back" };
    say(&format!(
        "Keys {verb}: {copied}; changed since and left alone: {changed}; identical: {identical}."
    ));
    if lost > 0 {
        let cause = if evicted.is_some() { "evicted" } else { "evicted or deleted" };
        bail!(
            "{lost} more keys were {cause} again meanwhile; raise maxmemory and repeat the command"
        );
    }
    if let Some(evicted) = evicted.filter(|evicted| *evicted > 0) {
        say(&format!(
            "Warning: the nodes have evicted other keys meanwhile ({evicted} evictions)."
        ));
    }
    Ok(())
}

impl Undo<'_> {
    fn batch(&mut self, db: u8, keys: &[OldKey]) -> Result<()> {
        self.select(db)?;
        // A pipeline waits for a round trip whenever the home changes between two keys.
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable_by_key(|key| &key.name);
        let reads = keys
            .iter()
            .flat_map(|key| [vec![&b"DUMP"[..], &key.name], vec![b"PEXPIRETIME", &key.name]]);
        let live = self.send(&Vec::from_iter(reads))?;
        let mut writes = Vec::new();
        for (key, [payload, deadline]) in keys.into_iter().zip(live.as_chunks::<2>().0) {
            check(payload)
                .and(check(deadline))
                .with_context(|| format!("cannot read {}", key.label(db)))?;
            let deadline = deadline.as_integer().and_then(|ms| u64::try_from(ms).ok());
            match key.verdict(payload.as_bytes(), deadline) {
                Verdict::Nothing => {
                    self.identical += 1;
                    self.present.push(Present { is_copied: false, ..Present::copied(db, key) });
                }
                Verdict::Changed if !self.options.overwrite => self.on_changed(db, key),
                verdict if self.options.dry_run => {
                    let word = if verdict == Verdict::Changed { "replace" } else { "missing" };
                    say(&format!("{word}  {}", key.label(db)));
                    self.copied += 1;
                }
                _ => writes.push((key, key.deadline.unwrap_or(0).to_string())),
            }
        }
        self.write(db, &writes)
    }

    /// Restores keys with their expiry times. Without REPLACE, a key that a client has just created
    /// wins.
    fn write(&mut self, db: u8, writes: &[(&OldKey, String)]) -> Result<()> {
        let replace = self.options.overwrite.then_some(&b"REPLACE"[..]);
        let commands = writes.iter().map(|(key, deadline)| {
            let words = [&b"RESTORE"[..], &key.name, deadline.as_bytes(), &key.payload, b"ABSTTL"];
            words.into_iter().chain(replace).collect()
        });
        for (reply, (key, _)) in self.send(&Vec::from_iter(commands))?.iter().zip(writes) {
            match check(reply) {
                Ok(()) => {
                    self.copied += 1;
                    self.present.push(Present::copied(db, key));
                }
                Err(error) if error.to_string().starts_with("BUSYKEY") => self.on_changed(db, key),
                Err(error) => bail!("cannot write {}: {error}", key.label(db)),
            }
        }
        Ok(())
    }

    /// Takes the keys that no longer exist out of the counts, and returns how many have not just
    /// expired.
    fn recount(&mut self) -> Result<u64> {
        let (present, mut lost) = (std::mem::take(&mut self.present), 0);
        for keys in present.chunk_by(|a, b| a.db == b.db).flat_map(|it| it.chunks(CHECK_BATCH_KEYS))
        {
            self.select(keys[0].db)?;
            let checks: Vec<_> =
                keys.iter().map(|key| vec![&b"PEXPIRETIME"[..], &key.name]).collect();
            for (key, reply) in keys.iter().zip(self.send(&checks)?) {
                check(&reply)?;
                if reply.as_integer() == Some(-2) && key.deadline.is_none_or(|at| at > now_ms()) {
                    *if key.is_copied { &mut self.copied } else { &mut self.identical } -= 1;
                    lost += 1;
                }
            }
        }
        Ok(lost)
    }

    fn select(&mut self, db: u8) -> Result<()> {
        let selected = self.send(&[vec![b"SELECT", db.to_string().as_bytes()]])?;
        check(&selected[0]).with_context(|| format!("cannot select database {db}"))
    }

    fn on_changed(&mut self, db: u8, key: &OldKey) {
        say(&format!("changed  {}", key.label(db)));
        self.changed += 1;
    }

    fn send(&mut self, commands: &[Vec<&[u8]>]) -> Result<Vec<Value>> {
        let target = &self.options.target;
        let connection = match &mut self.connection {
            Some(connection) => connection,
            vacant => vacant.insert(connect(target)?),
        };
        connection.pipeline(TIMEOUT, commands).map_err(|error| target.explain(error))
    }
}

fn check(reply: &Value) -> Result<()> {
    match reply {
        Value::Error(text) => bail!("{}", String::from_utf8_lossy(text)),
        _ => Ok(()),
    }
}
