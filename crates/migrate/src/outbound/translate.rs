//! Translates log records into Redis commands.
//!
//! Invariant: the bytes depend only on the record and the [`State`], never on the data or the
//! clock. A partial resync relies on that to regenerate the stream from the log.

use trefoil_clock::{Hlc, Lsn};
use trefoil_commands::rdb::{Flavor, encode_portable};
use trefoil_commands::types::spec_of;
use trefoil_store::apply::apply;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::codec::TABLES;
use trefoil_store::record::{Cause, DecodeError, Effect, Note, Stamp};
use trefoil_store::txn::Writer;
use trefoil_store::{Keyspace, Kind};
use trefoil_wire::resp::client::encode_command;

use super::edits::{self, Commands, text};
use crate::scratch;

/// The context that a record's translation depends on.
#[derive(Clone, Copy)]
pub(super) struct State {
    /// The table of each database.
    pub(super) tables: [u8; TABLES as usize],
    pub(super) selected: Option<usize>,
    pub(super) flavor: Flavor,
    /// Determines the order of fields in a payload.
    pub(super) seed: u64,
}

pub(super) struct Translator {
    pub(super) state: State,
    commands: Commands,
    /// Holds a whole value while it is serialized.
    scratch: Keyspace,
}

impl Translator {
    pub(super) fn new(state: State) -> Translator {
        Translator { state, commands: Commands::default(), scratch: scratch::keyspace(state.seed) }
    }

    /// Appends the commands of a record, as a transaction if there are several.
    pub(super) fn record(
        &mut self,
        mut effects: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        while !effects.is_empty() {
            self.effect(Effect::decode(&mut effects)?)?;
        }
        let Commands { bytes, count } = std::mem::take(&mut self.commands);
        if count > 1 {
            encode_command(out, &[b"MULTI"]);
        }
        out.extend_from_slice(&bytes);
        if count > 1 {
            encode_command(out, &[b"EXEC"]);
        }
        Ok(())
    }

    fn effect(&mut self, effect: Effect<'_>) -> Result<(), DecodeError> {
        if let (Some((table, _)), _) | (_, Effect::Flush { table }) = (effect.key(), effect) {
            self.select(table);
        }
        let out = &mut self.commands;
        match effect {
            Effect::PutString { key, value, deadline: None, .. } => out.push(&[b"SET", key, value]),
            Effect::PutString { key, value, deadline: Some(at), .. } => {
                out.push(&[b"SET", key, value, b"PXAT", &text(at)]);
            }
            Effect::PutCollection { table, key, .. } => self.restore(table, key, effect)?,
            Effect::Edit { table, key, edits, creates } => match edits.kind() {
                Kind::Other(_) if creates => self.restore(table, key, effect)?,
                Kind::Other(other) => spec_of(other).replicate(key, edits, &mut |it| out.push(it)),
                _ => edits::collection(out, key, edits, self.state.flavor),
            },
            Effect::Delete { key, .. } => out.push(&[b"UNLINK", key]),
            Effect::SetDeadline { key, deadline: None, .. } => out.push(&[b"PERSIST", key]),
            Effect::SetDeadline { key, deadline: Some(at), .. } => {
                out.push(&[b"PEXPIREAT", key, &text(at)]);
            }
            Effect::Append { key, suffix, .. } => out.push(&[b"APPEND", key, suffix]),
            Effect::SetRange { key, offset, bytes, .. } => {
                out.push(&[b"SETRANGE", key, &text(offset), bytes]);
            }
            Effect::RaiseRegisters { key, updates, .. } => {
                updates.iter().for_each(|update| out.push(&[b"PFADD", key, &update.element()]));
            }
            Effect::Flush { .. } => out.push(&[b"FLUSHDB"]),
            Effect::Swap { a, b } => {
                self.state.tables.swap(a.into(), b.into());
                out.push(&[b"SWAPDB", &text(a), &text(b)]);
            }
            Effect::Note(Note::Catalog { entries }) => {
                let libraries =
                    || entries.iter().filter(|entry| entry.namespace == Namespace::Functions);
                // Deletions come first, because a function may move to another library.
                for entry in libraries().filter(|entry| entry.value.is_none()) {
                    out.push(&[b"FUNCTION", b"DELETE", entry.name]);
                }
                for source in libraries().filter_map(|entry| entry.value) {
                    out.push(&[b"FUNCTION", b"LOAD", b"REPLACE", source]);
                }
            }
            Effect::Note(_) | Effect::Extend { .. } => {}
        }
        Ok(())
    }

    fn select(&mut self, table: u8) {
        let db = self
            .state
            .tables
            .iter()
            .position(|&it| it == table)
            .expect("each table has a database");
        if self.state.selected.replace(db) != Some(db) {
            self.commands.push(&[b"SELECT", &text(db)]);
        }
    }

    /// Sends the value that `effect` creates as one RESTORE.
    fn restore(&mut self, table: u8, key: &[u8], effect: Effect<'_>) -> Result<(), DecodeError> {
        let replay = |lsn, effect: Effect<'_>| {
            let mut bytes = Vec::new();
            effect.encode(&mut bytes);
            apply(&self.scratch, &mut Writer::new(0, 1), Stamp { lsn, hlc: Hlc::default() }, &bytes)
        };
        replay(Lsn(1), effect)?;
        scratch::with_entry(&self.scratch, table, key, |entry| {
            let payload = encode_portable(entry.value, self.state.flavor);
            let deadline = text(entry.deadline.unwrap_or(0));
            self.commands.push(&[b"RESTORE", key, &deadline, &payload, b"REPLACE", b"ABSTTL"]);
        });
        replay(Lsn(2), Effect::Delete { table, key, cause: Cause::Command })?;
        while self.scratch.free_lazily(usize::MAX) {}
        Ok(())
    }
}
