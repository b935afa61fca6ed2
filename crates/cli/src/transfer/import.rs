//! `trefoil import`: verifies an RDB or AOF, then writes its keys with pipelined RESTORE commands.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use trefoil_commands::rdb;
use trefoil_migrate::files::{Dataset, Entry};
use trefoil_migrate::{Resolved, Skips, quoted};
use trefoil_wire::resp::client::encode_command;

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
    let mut keys = data.keys;
    if !options.check {
        let mut importer = Importer {
            options,
            connection: connect(&options.target)?,
            progress: Progress::new("importing", data.keys),
            db: 0,
            request: Vec::new(),
            pending: Vec::new(),
            imported: 0,
        };
        let result = importer.import(&data);
        keys = importer.imported;
        result.with_context(|| {
            format!(
                "stopped after {keys} of {} keys; --replace overwrites those that exist",
                data.keys
            )
        })?;
    }
    let verb = if options.check { "found" } else { "imported" };
    crate::output::print(&format!(
        "{verb} {keys} keys and {} function libraries, skipped {}\n",
        data.libraries().len(),
        data.skipped
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn verify(options: &ImportOptions) -> Result<Resolved> {
    let dataset = Dataset::open(&options.path)?;
    let progress = Progress::new("verifying", dataset.bytes());
    let report = |what: &str| eprintln!("skipped: {what}");
    let skips =
        Skips { allowed: options.skip_unsupported, option: "--skip-unsupported", report, count: 0 };
    Ok(Resolved::new(dataset, skips, |done| progress.set(done))?)
}

struct Importer<'o> {
    options: &'o ImportOptions,
    connection: Connection,
    progress: Progress,
    db: u8,
    request: Vec<u8>,
    /// The keys in `request`.
    pending: Vec<Vec<u8>>,
    imported: u64,
}

impl Importer<'_> {
    fn import(&mut self, data: &Resolved) -> Result<()> {
        let libraries = data.libraries();
        if !libraries.is_empty() {
            let payload = rdb::encode_libraries(libraries.iter().map(|(_, source)| &source[..]));
            self.call(&[
                b"FUNCTION",
                b"RESTORE",
                &payload,
                if self.options.replace { b"REPLACE" } else { b"APPEND" },
            ])?;
        }
        data.each_key(|entry| self.add(entry).map_err(io::Error::other))?;
        self.flush()
    }

    fn call(&mut self, words: &[&[u8]]) -> Result<()> {
        self.connection
            .ask_bytes(REPLY_TIMEOUT, words)
            .map(drop)
            .map_err(|error| self.options.target.explain(error))
    }

    fn add(&mut self, Entry { db, key, value, deadline }: Entry<'_>) -> Result<()> {
        if db != self.db || self.pending.len() == BATCH_KEYS || self.request.len() >= BATCH_BYTES {
            self.flush()?;
        }
        if std::mem::replace(&mut self.db, db) != db {
            self.call(&[b"SELECT", db.to_string().as_bytes()])?;
        }
        let (deadline, payload) = (deadline.unwrap_or(0).to_string(), rdb::encode(value));
        let words = [&b"RESTORE"[..], key, deadline.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
        encode_command(&mut self.request, &words[..5 + usize::from(self.options.replace)]);
        self.pending.push(key.to_vec());
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let (target, mut refused) = (&self.options.target, None);
        self.connection
            .send(REPLY_TIMEOUT, &self.request)
            .map_err(|error| target.explain(error))?;
        self.request.clear();
        for key in self.pending.drain(..) {
            match self.connection.next_reply(REPLY_TIMEOUT) {
                Ok(_) => self.imported += 1,
                Err(error @ AskError::Refused(_)) => refused = refused.or(Some((key, error))),
                Err(error) => return Err(target.explain(error)),
            }
        }
        self.progress.set(self.imported);
        if let Some((key, error)) = refused {
            bail!("key {} in database {}: {}", quoted(&key), self.db, target.explain(error));
        }
        Ok(())
    }
}
