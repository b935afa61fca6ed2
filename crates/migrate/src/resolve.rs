//! Turns a data set into its final keys, for `trefoil import`.
//!
//! An AOF's commands cannot be sent to a live cluster, where keys would expire between them and a
//! FLUSHALL would delete unrelated data. They are replayed locally instead. Only the keys that they
//! name are held in memory; all others stream from the file.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::sync::Arc;

use trefoil_replica::DataOrigin;
use trefoil_store::Keyspace;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::LogBatch;

use crate::command::Command;
use crate::error::{Fault, FileError};
use crate::files::{Dataset, Entry, Event};
use crate::replay::{Replayer, handler, keys_of};
use crate::scratch;
use crate::skips::Skips;

/// A data set that was read to its end without errors.
pub struct Resolved {
    dataset: Dataset,
    touched: Touched,
    replayed: Keyspace,
    left_out: BTreeSet<Vec<u8>>,
    /// The number of keys.
    pub keys: u64,
    /// The number of unsupported items that were left out.
    pub skipped: u64,
}

/// The keys, in any database, on which commands depend.
#[derive(Default)]
struct Touched {
    names: HashSet<Box<[u8]>>,
    all: bool,
}

impl Touched {
    fn add(&mut self, command: &Command) {
        let Some(handler) = handler(command) else { return };
        self.all |= handler.spec.keys.is_empty() || handler.spec.name == "sort";
        self.names.extend(keys_of(command).map(Box::from));
    }

    fn has(&self, key: &[u8]) -> bool {
        self.all || self.names.contains(key)
    }
}

impl Resolved {
    /// Checks the files and replays their commands. `progress` counts up to [`Dataset::bytes`].
    pub fn new(
        dataset: Dataset,
        skips: Skips,
        progress: impl Fn(u64),
    ) -> Result<Resolved, FileError> {
        let mut touched = Touched::default();
        dataset.read(|event, bytes| {
            progress(bytes / 2);
            if let Event::Transaction(commands) = event {
                commands.iter().for_each(|command| touched.add(command));
            }
            Ok(())
        })?;
        let replayed = scratch::keyspace(rand::random());
        let (mut replayer, mut keys) = (Replayer::new(&replayed, skips), 0);
        dataset.read(|event, bytes| {
            progress(dataset.bytes().midpoint(bytes));
            match event {
                Event::Key(entry) if !touched.has(entry.key) && replayer.skips.keeps(event) => {
                    keys += 1;
                }
                event => replayer.apply(event)?,
            }
            replayer.writer.log.take(LogBatch::default());
            replayed.free_lazily(usize::MAX);
            Ok(())
        })?;
        let Skips { count: skipped, keys: left_out, .. } = replayer.skips;
        Ok(Resolved {
            keys: keys + scratch::key_count(&replayed),
            dataset,
            touched,
            replayed,
            left_out,
            skipped,
        })
    }

    /// The kind of Redis server that wrote the files, or `None` if another program did.
    #[must_use]
    pub fn origin(&self) -> Option<DataOrigin> {
        self.dataset.origin()
    }

    /// The names and sources of the function libraries.
    #[must_use]
    pub fn libraries(&self) -> Vec<(Vec<u8>, Arc<[u8]>)> {
        self.replayed.catalog().entries(Namespace::Functions)
    }

    /// Visits each key with its final value.
    pub fn each_key(
        &self,
        mut visit: impl FnMut(Entry<'_>) -> io::Result<()>,
    ) -> Result<(), Fault> {
        let streamed = self.dataset.read(|event, _| match event {
            Event::Key(entry) if self.left_out.contains(entry.key) => Ok(()),
            Event::Key(entry) if !self.touched.has(entry.key) => Ok(visit(entry)?),
            _ => Ok(()),
        });
        streamed.map_err(|error| error.fault)?;
        Ok(scratch::each_entry(&self.replayed, visit)?)
    }
}
