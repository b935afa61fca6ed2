//! `trefoil export`: writes a cluster's keys to an RDB file, using SCAN and DUMP.

use std::collections::HashSet;
use std::ffi::OsString;
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, ValueEnum};
use tempfile::NamedTempFile;
use trefoil_commands::rdb::{self, Flavor};
use trefoil_migrate::files::{Entry, RdbWriter};
use trefoil_migrate::quoted;
use trefoil_wire::resp::client::{Value, encode_command};

use super::{Progress, REPLY_TIMEOUT, connect};
use crate::connection::{AskError, Connection};
use crate::target::Target;

const DATABASES: u8 = 16;

/// The options of `trefoil export`.
#[derive(Args, Debug)]
pub(crate) struct ExportOptions {
    /// The RDB file to create. It must not exist.
    path: PathBuf,
    /// The server that will load the file. This matters only if hash fields expire.
    #[arg(long = "for", value_name = "SERVER", default_value = "valkey")]
    reader: Server,
    /// Leave out this key, in every database. The option can be repeated.
    #[arg(long, value_name = "KEY")]
    skip_key: Vec<OsString>,
    #[command(flatten)]
    target: Target,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Server {
    Valkey,
    Redis,
}

/// Runs `trefoil export`.
pub(crate) fn run(options: &ExportOptions) -> Result<ExitCode> {
    let ExportOptions { path, reader, skip_key, target } = options;
    ensure!(!path.exists(), "{} exists; remove it or choose another name", path.display());
    let dir = path.parent().filter(|dir| !dir.is_empty()).unwrap_or(Path::new("."));
    let file =
        NamedTempFile::new_in(dir).with_context(|| format!("cannot create {}", path.display()))?;
    let flavor = match reader {
        Server::Valkey => Flavor::Valkey,
        Server::Redis => Flavor::Redis,
    };
    let mut exporter = Exporter {
        target,
        left_out: skip_key,
        connection: connect(target)?,
        rdb: RdbWriter::new(file, flavor)?,
        exported: 0,
    };
    let payload = exporter.call(&[b"FUNCTION", b"DUMP"])?;
    let libraries = payload
        .as_bytes()
        .and_then(|it| rdb::decode_libraries(it).ok())
        .context("invalid reply to FUNCTION DUMP")?;
    libraries.iter().for_each(|source| exporter.rdb.library(source));
    exporter.databases()?;
    let file = exporter.rdb.finish()?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    trefoil_log::sync_directory(dir)?;
    crate::output::print(&format!(
        "exported {} keys and {} function libraries\n",
        exporter.exported,
        libraries.len()
    ))?;
    Ok(ExitCode::SUCCESS)
}

struct Exporter<'t> {
    target: &'t Target,
    left_out: &'t [OsString],
    connection: Connection,
    rdb: RdbWriter<NamedTempFile>,
    exported: u64,
}

impl Exporter<'_> {
    fn call(&mut self, words: &[&[u8]]) -> Result<Value> {
        self.connection.ask_bytes(REPLY_TIMEOUT, words).map_err(|error| self.target.explain(error))
    }

    fn databases(&mut self) -> Result<()> {
        let mut sizes = Vec::new();
        for db in 0..DATABASES {
            match self.connection.ask_within(REPLY_TIMEOUT, &["SELECT", &db.to_string()]) {
                Err(AskError::Refused(text)) if text.contains("out of range") => break,
                selected => selected.map_err(|error| self.target.explain(error))?,
            };
            // While slots move, DBSIZE can miss keys. It is good enough only for the progress.
            sizes.push((db, self.call(&[b"DBSIZE"])?.as_integer().unwrap_or(0).unsigned_abs()));
        }
        let progress = Progress::new("exporting", sizes.iter().map(|(_, size)| size).sum());
        sizes.into_iter().try_for_each(|(db, _)| self.database(db, &progress))
    }

    fn database(&mut self, db: u8, progress: &Progress) -> Result<()> {
        self.call(&[b"SELECT", db.to_string().as_bytes()])?;
        // SCAN may repeat keys. They are remembered by 128-bit hashes.
        let (mut seen, hasher, mut cursor) = (HashSet::new(), RandomState::new(), b"0".to_vec());
        loop {
            let Value::Array(reply) = self.call(&[b"SCAN", &cursor, b"COUNT", b"500"])? else {
                bail!("invalid reply to SCAN")
            };
            let [Value::Bulk(next), Value::Array(keys)] = &reply[..] else {
                bail!("invalid reply to SCAN")
            };
            let is_new = |key: &&[u8]| {
                !self.left_out.iter().any(|name| name.as_bytes() == *key)
                    && seen.insert([0, 1].map(|half| hasher.hash_one((half, key))))
            };
            let mut keys = Vec::from_iter(keys.iter().filter_map(Value::as_bytes).filter(is_new));
            // A pipeline waits for a round trip whenever the home changes between two keys.
            keys.sort_unstable();
            self.keys(db, &keys)?;
            progress.set(self.exported);
            if next == b"0" {
                return Ok(());
            }
            cursor.clone_from(next);
        }
    }

    fn keys(&mut self, db: u8, keys: &[&[u8]]) -> Result<()> {
        let mut request = Vec::new();
        for key in keys {
            encode_command(&mut request, &[b"DUMP", key]);
            encode_command(&mut request, &[b"PEXPIRETIME", key]);
        }
        self.connection
            .send(REPLY_TIMEOUT, &request)
            .map_err(|error| self.target.explain(error))?;
        for &key in keys {
            let context =
                || format!("cannot export key {} in database {db} (see --skip-key)", quoted(key));
            let mut receive = || {
                self.connection
                    .next_reply(REPLY_TIMEOUT)
                    .map_err(|error| self.target.explain(error))
                    .with_context(context)
            };
            // Any other replies mean that the key was deleted after the SCAN.
            if let (Value::Bulk(payload), Value::Integer(deadline @ -1..)) =
                (receive()?, receive()?)
            {
                let value = &rdb::decode(&payload).ok().with_context(context)?;
                self.rdb.key(Entry { db, key, value, deadline: deadline.try_into().ok() })?;
                self.exported += 1;
            }
        }
        Ok(())
    }
}
