//! `trefoil import`: verifies an RDB or AOF, writes its keys with pipelined RESTORE commands, and
//! then checks that they are still there.

use std::ffi::OsString;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use trefoil_commands::{parse_u64, rdb};
use trefoil_migrate::files::{Dataset, Entry};
use trefoil_migrate::{Resolved, Skips, quoted};
use trefoil_replica::DataOrigin;
use trefoil_store::record::codec::TABLES;
use trefoil_wire::resp::client::{Value, encode_command};

use super::{Progress, REPLY_TIMEOUT, connect};
use crate::connection::{AskError, Connection};
use crate::target::Target;

const BATCH_KEYS: usize = 1_000;
const BATCH_BYTES: usize = 1 << 20;

/// The options of `trefoil import`.
#[derive(Args, Debug)]
pub(crate) struct ImportOptions {
    /// An RDB file, an AOF file, or the directory or manifest of a multi-part AOF.
    path: PathBuf,
    /// Overwrite existing keys and function libraries instead of stopping.
    #[arg(long)]
    replace: bool,
    /// Leave out module data and other unsupported keys and commands instead of stopping.
    #[arg(long)]
    skip_unsupported: bool,
    /// Leave out this key, in every database. The option can be repeated.
    #[arg(long, value_name = "KEY")]
    skip_key: Vec<OsString>,
    /// Only verify the file; do not connect.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs `trefoil import`.
pub(crate) fn run(options: &ImportOptions) -> Result<ExitCode> {
    if !options.check {
        // Verifying takes long, so a wrong address or password is reported first.
        connect(&options.target)?;
    }
    let data = verify(options).context("nothing was imported")?;
    let (verb, expired) = match options.check {
        true => ("found", Some(0)),
        false => {
            // This comes first, because the store is not empty when an import is repeated.
            if let Some(origin) = data.origin()
                && let Err(error) = adopt_origin(&options.target, origin)
            {
                eprintln!(
                    "note: the data's origin was not recorded: {error:#}. If the store was empty, \
                     run MIGRATION ORIGIN {}",
                    origin.name()
                );
            }
            write(options, &data)?;
            ("imported", count_expired(&options.target, &data)?)
        }
    };
    let note = match expired {
        None => "; not checked for eviction or expiry, because the user may not run EXISTS".into(),
        Some(0) => String::new(),
        Some(expired) => format!("; {expired} more keys have expired"),
    };
    crate::output::print(&format!(
        "{verb} {} keys and {} function libraries, skipped {}{note}\n",
        data.keys - expired.unwrap_or(0),
        data.libraries().len(),
        data.skipped
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn verify(options: &ImportOptions) -> Result<Resolved> {
    let dataset = Dataset::open(&options.path)?;
    let progress = Progress::new("verifying", dataset.bytes());
    let skips = Skips {
        allowed: options.skip_unsupported,
        option: "--skip-unsupported",
        keys: options.skip_key.iter().map(|key| key.as_bytes().into()).collect(),
        key_option: "--skip-key",
        report: |what: &str| eprintln!("skipped: {what}"),
        count: 0,
    };
    Ok(Resolved::new(dataset, skips, |done| progress.set(done))?)
}

/// Gives an empty store the file's origin. Existing keys may depend on the store's own.
fn adopt_origin(target: &Target, origin: DataOrigin) -> Result<()> {
    let mut connection = connect(target)?;
    let mut ask = |words: &[&str]| connection.ask_within(REPLY_TIMEOUT, words);
    for db in 0..TABLES {
        match ask(&["SELECT", &db.to_string()]).and_then(|_| ask(&["DBSIZE"])) {
            Ok(Value::Integer(0)) => {}
            Ok(_) => return Ok(()),
            Err(AskError::Refused(text)) if text.contains("out of range") => break,
            Err(error) => return Err(target.explain(error)),
        }
    }
    ask(&["MIGRATION", "ORIGIN", origin.name()]).map(drop).map_err(|error| target.explain(error))
}

fn write(options: &ImportOptions, data: &Resolved) -> Result<()> {
    let mut pipeline = Pipeline::open(&options.target, Progress::new("importing", data.keys))?;
    let restore = |Entry { key, value, deadline, .. }: Entry<'_>, request: &mut Vec<u8>| {
        let (deadline, payload) = (deadline.unwrap_or(0).to_string(), rdb::encode(value));
        let words = [&b"RESTORE"[..], key, deadline.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
        encode_command(request, &words[..5 + usize::from(options.replace)]);
    };
    let result =
        write_libraries(options, data, &mut pipeline).and_then(|()| pipeline.run(data, restore));
    result.with_context(|| {
        let (done, all) = (pipeline.done, data.keys);
        format!("stopped after {done} of {all} keys; --replace overwrites those that exist")
    })
}

/// The shards of a Redis Cluster have the same libraries, so an identical one is no conflict.
fn write_libraries(
    options: &ImportOptions,
    data: &Resolved,
    pipeline: &mut Pipeline<'_>,
) -> Result<()> {
    let mut libraries = data.libraries();
    if !libraries.is_empty() && !options.replace {
        // If the user may not read them, FUNCTION RESTORE reports any conflict.
        let dumped = pipeline.call(&[b"FUNCTION", b"DUMP"]).unwrap_or(Value::Null);
        let existing = dumped.as_bytes().and_then(|it| rdb::decode_libraries(it).ok());
        libraries.retain(|(_, source)| !existing.iter().flatten().any(|it| **it == **source));
    }
    if libraries.is_empty() {
        return Ok(());
    }
    let payload = rdb::encode_libraries(libraries.iter().map(|(_, source)| &source[..]));
    let policy: &[u8] = if options.replace { b"REPLACE" } else { b"APPEND" };
    pipeline.call(&[b"FUNCTION", b"RESTORE", &payload, policy]).map(drop)
}

/// Returns the number of imported keys that have expired, and fails if any other is gone. Returns
/// `None` if the user may not check the keys.
fn count_expired(target: &Target, data: &Resolved) -> Result<Option<u64>> {
    let mut pipeline = Pipeline::open(target, Progress::new("checking", data.keys))?;
    let exists = |entry: Entry<'_>, request: &mut Vec<u8>| {
        encode_command(request, &[b"EXISTS", entry.key]);
    };
    let checked = pipeline.run(data, exists);
    let Absent { expired, lost, first_lost, is_denied } = pipeline.absent;
    if is_denied && lost == 0 {
        return Ok(None);
    }
    checked.context("all keys were written, but they could not be checked")?;
    ensure!(
        lost == 0,
        "only {} of {} keys remain, and {lost} are gone, such as {first_lost}. The cluster has \
         evicted them, unless a client has deleted them; raise maxmemory, and import again with \
         --replace",
        data.keys - expired - lost,
        data.keys
    );
    Ok(Some(expired))
}

/// A key whose command has not been answered.
struct Pending {
    key: Vec<u8>,
    /// Its command in [`Pipeline::request`].
    command: Range<usize>,
    /// The time at which the key disappears by itself, in Unix milliseconds.
    end_ms: Option<u64>,
}

/// The keys whose commands returned 0.
#[derive(Default)]
struct Absent {
    expired: u64,
    lost: u64,
    first_lost: String,
    /// Whether the ACL has refused a command, so that the counts are incomplete.
    is_denied: bool,
}

/// Sends one command for each key, in batches.
struct Pipeline<'t> {
    target: &'t Target,
    connection: Connection,
    progress: Progress,
    db: u8,
    request: Vec<u8>,
    pending: Vec<Pending>,
    /// The number of commands that have succeeded.
    done: u64,
    absent: Absent,
}

impl<'t> Pipeline<'t> {
    fn open(target: &'t Target, progress: Progress) -> Result<Pipeline<'t>> {
        let (request, pending, absent) = Default::default();
        let connection = connect(target)?;
        Ok(Pipeline { target, connection, progress, db: 0, request, pending, done: 0, absent })
    }

    fn run(&mut self, data: &Resolved, encode: impl Fn(Entry<'_>, &mut Vec<u8>)) -> Result<()> {
        data.each_key(|entry| {
            self.make_room(entry.db).map_err(io::Error::other)?;
            let start = self.request.len();
            encode(entry, &mut self.request);
            let command = start..self.request.len();
            self.pending.push(Pending { key: entry.key.to_vec(), command, end_ms: end_of(entry) });
            Ok(())
        })?;
        self.flush()
    }

    fn call(&mut self, words: &[&[u8]]) -> Result<Value> {
        self.connection.ask_bytes(REPLY_TIMEOUT, words).map_err(|error| self.target.explain(error))
    }

    fn make_room(&mut self, db: u8) -> Result<()> {
        if db != self.db || self.pending.len() == BATCH_KEYS || self.request.len() >= BATCH_BYTES {
            self.flush()?;
        }
        if std::mem::replace(&mut self.db, db) != db {
            self.call(&[b"SELECT", db.to_string().as_bytes()])?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let (target, mut refused, mut absent) = (self.target, None, Vec::new());
        // A pipeline waits for a round trip whenever the home changes between two keys.
        self.pending.sort_by(|a, b| a.key.cmp(&b.key));
        let commands =
            Vec::from_iter(self.pending.iter().map(|it| &self.request[it.command.clone()]));
        self.connection
            .send(REPLY_TIMEOUT, &commands.concat())
            .map_err(|error| target.explain(error))?;
        self.request.clear();
        for pending in self.pending.drain(..) {
            match self.connection.next_reply(REPLY_TIMEOUT) {
                Ok(reply) => {
                    self.done += 1;
                    absent.extend((reply == Value::Integer(0)).then_some(pending));
                }
                Err(error @ AskError::Refused(_)) => refused = refused.or(Some((pending, error))),
                Err(error) => return Err(target.explain(error)),
            }
        }
        self.progress.set(self.done);
        let db = self.db;
        let describe = |it: &Pending| format!("key {} in database {db}", quoted(&it.key));
        if let Some((pending, error)) = refused {
            self.absent.is_denied =
                matches!(&error, AskError::Refused(text) if text.starts_with("NOPERM"));
            return Err(anyhow!("{}: {}", describe(&pending), target.explain(error)));
        }
        let now_ms = if absent.is_empty() { 0 } else { self.now_ms() };
        for pending in absent {
            if pending.end_ms.is_some_and(|end_ms| end_ms <= now_ms) {
                self.absent.expired += 1;
                continue;
            }
            if self.absent.lost == 0 {
                self.absent.first_lost = describe(&pending);
            }
            self.absent.lost += 1;
        }
        Ok(())
    }

    /// The node's time, or this machine's if that is later or the user may not run TIME.
    fn now_ms(&mut self) -> u64 {
        let reply = self.call(&[b"TIME"]).unwrap_or(Value::Null);
        let part = |at: usize| parse_u64(reply.as_elements()?.get(at)?.as_bytes()?);
        let node_ms =
            part(0).zip(part(1)).map_or(0, |(s, us)| s.saturating_mul(1_000) + us / 1_000);
        node_ms.max(trefoil_replica::control::clock::now_ms())
    }
}

/// A hash also disappears with the last of its fields.
fn end_of(entry: Entry<'_>) -> Option<u64> {
    let rdb::Value::Hash(fields) = entry.value else { return entry.deadline };
    let last = fields.iter().try_fold(0, |last, field| Some(field.deadline?.max(last)));
    entry.deadline.into_iter().chain(last).min()
}
