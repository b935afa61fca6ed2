//! A dry run of [`super::Reapply`] that compares each archived key with its current value.
//!
//! A key's value at the fork is known only if it has not changed since. Otherwise partial updates
//! are reported without their result.

use std::collections::BTreeMap;

use trefoil_clock::Lsn;
use trefoil_log::{DivergedName, DivergedReader, FsDisk, FsFile};
use trefoil_store::Keyspace;
use trefoil_store::record::codec::TABLES;
use trefoil_store::record::{Cause, Effect};
use trefoil_store::txn::{StripeId, Txn, Writer, WrongType};

use super::DivergedError;
use super::reapply::is_foreign_key;
use super::show::{SHOWN_MAX, line};

/// The maximum number of partial updates reported per key.
const PARTS_MAX: usize = 8;

/// A value's prefix and total length.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ValuePreview {
    /// The prefix, limited to the length that is displayed.
    pub head: Vec<u8>,
    /// The length of the whole value.
    pub len: u64,
}

impl ValuePreview {
    fn new(bytes: &[u8]) -> ValuePreview {
        let mut glimpse = ValuePreview::default();
        glimpse.put(0, bytes);
        glimpse
    }

    /// Overwrites the value at `offset`, like SETRANGE.
    fn put(&mut self, offset: u64, bytes: &[u8]) {
        let from = usize::try_from(offset).unwrap_or(SHOWN_MAX).min(SHOWN_MAX);
        let to = from.saturating_add(bytes.len()).min(SHOWN_MAX);
        if to > self.head.len() {
            self.head.resize(to, 0);
        }
        self.head[from..to].copy_from_slice(&bytes[..to - from]);
        self.len = self.len.max(offset.saturating_add(bytes.len() as u64));
    }
}

/// A key's final state in the archive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lost {
    /// A value.
    Value(ValuePreview),
    /// The key was deleted.
    Deleted,
    /// The first partial updates, as commands. The value that they applied to is unknown.
    Parts(Vec<String>),
}

/// The effect that reapplying would have on a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The key would be written, because it has not changed since the fork.
    Writes,
    /// Skipped: the key has changed since the fork.
    Changed,
    /// Skipped: the value is already the same, no client made the change, or another shard or
    /// region owns the key.
    Nothing,
}

impl Verdict {
    /// The name used in the reply.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Writes => "writes",
            Verdict::Changed => "changed",
            Verdict::Nothing => "nothing",
        }
    }
}

/// A key that the lost branch changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyDiff {
    /// The number of changes.
    pub changes: u64,
    /// The record of the last change.
    pub last: Lsn,
    /// The time of the last change, in Unix milliseconds.
    pub last_ms: u64,
    /// Its final state in the archive.
    pub lost: Lost,
    /// Its current value, or `None` if it does not exist.
    pub now: Option<ValuePreview>,
    /// The effect of reapplying.
    pub verdict: Verdict,
    /// Whether it would exist after the changes read so far.
    is_there: bool,
    /// Whether the newer history has changed it.
    has_changed: bool,
}

/// An incremental comparison of an archive with the keyspace.
pub struct Diff {
    reader: DivergedReader<FsFile>,
    fork: Lsn,
    keys_max: usize,
    /// The changed keys, by database and name.
    pub keys: BTreeMap<(u8, Box<[u8]>), KeyDiff>,
    /// The number of changes that affect whole databases.
    pub whole: u64,
    /// Changes omitted because of the key limit.
    pub left_off: u64,
}

impl Diff {
    /// Opens an archive, to report at most `keys_max` keys.
    ///
    /// # Errors
    ///
    /// The archive can't be read.
    pub fn new(
        disk: &FsDisk,
        archive: &DivergedName,
        keys_max: usize,
    ) -> Result<Diff, DivergedError> {
        let reader = DivergedReader::open(disk, archive)?;
        let fork = Lsn(archive.first.0.saturating_sub(1));
        Ok(Diff { reader, fork, keys_max, keys: BTreeMap::new(), whole: 0, left_off: 0 })
    }

    /// Processes the next run. Returns false at the end of the archive.
    ///
    /// # Errors
    ///
    /// The archive can't be read.
    pub fn step(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
    ) -> Result<bool, DivergedError> {
        let Some(run) = self.reader.next()? else { return Ok(false) };
        let mut place = Place { keyspace, writer, fork: self.fork };
        for record in run.records() {
            let record = record?;
            let mut bytes = record.effects;
            while !bytes.is_empty() {
                let effect = Effect::decode(&mut bytes)?;
                let Some((table, key)) = effect.key() else {
                    self.whole += u64::from(!effect.describes_command());
                    continue;
                };
                let db = (0..TABLES).find(|&db| keyspace.table_of(db) == table).unwrap_or(table);
                let name = (db, key.into());
                if self.keys.len() >= self.keys_max && !self.keys.contains_key(&name) {
                    self.left_off += 1;
                    continue;
                }
                let row = self.keys.entry(name).or_insert_with(|| place.look(db, table, key));
                row.changes += 1;
                (row.last, row.last_ms) = (record.lsn, record.hlc.millis());
                let now_ms = place.writer.now_ms;
                row.take(&effect, now_ms);
                if is_foreign_key(keyspace, place.writer, table, key) {
                    row.verdict = Verdict::Nothing;
                }
            }
        }
        Ok(true)
    }
}

struct Place<'p> {
    keyspace: &'p Keyspace,
    writer: &'p mut Writer,
    fork: Lsn,
}

impl Place<'_> {
    /// Starts a key's diff from its current state.
    fn look(&mut self, db: u8, table: u8, bytes: &[u8]) -> KeyDiff {
        let key = self.keyspace.key(bytes);
        let mut stripes = vec![StripeId::new(table, key.stripe() as u16)];
        let mut txn = Txn::several(self.keyspace, self.writer, 0, &mut stripes);
        txn.select(db);
        let version = txn.peek(&key).map(|meta| meta.version);
        let now = match txn.peek_string(&key) {
            Ok(view) => view.map(|view| ValuePreview::new(view.bytes())),
            Err(WrongType) => txn.peek_collection(&key).map(|kept| {
                let text = format!("({} elements, {:?})", kept.len(), kept.kind());
                ValuePreview::new(text.as_bytes())
            }),
        };
        txn.commit();
        let has_changed = version.is_some_and(|version| version > self.fork.0);
        KeyDiff {
            changes: 0,
            last: Lsn::ZERO,
            last_ms: 0,
            lost: match &now {
                Some(value) if !has_changed => Lost::Value(value.clone()),
                _ => Lost::Parts(Vec::new()),
            },
            is_there: version.is_some(),
            now,
            verdict: Verdict::Nothing,
            has_changed,
        }
    }
}

impl KeyDiff {
    fn take(&mut self, effect: &Effect<'_>, now_ms: u64) {
        let verdict = self.classify(effect, now_ms);
        self.verdict = match (self.verdict, verdict) {
            (Verdict::Writes, _) | (_, Verdict::Writes) => Verdict::Writes,
            (Verdict::Changed, _) | (_, Verdict::Changed) => Verdict::Changed,
            (Verdict::Nothing, Verdict::Nothing) => Verdict::Nothing,
        };
        match (effect, &mut self.lost) {
            (Effect::PutString { value, .. }, lost) => {
                *lost = Lost::Value(ValuePreview::new(value));
            }
            (Effect::Delete { .. }, lost) => *lost = Lost::Deleted,
            (Effect::Append { suffix, .. }, Lost::Value(value)) => value.put(value.len, suffix),
            (Effect::SetRange { offset, bytes, .. }, Lost::Value(value)) => {
                value.put(*offset, bytes);
            }
            (Effect::PutCollection { .. }, lost) => *lost = Lost::Parts(vec![line(effect)]),
            (_, Lost::Parts(parts)) if parts.len() < PARTS_MAX => parts.push(line(effect)),
            (
                Effect::RaiseRegisters { .. } | Effect::Edit { .. },
                lost @ (Lost::Value(_) | Lost::Deleted),
            ) => {
                *lost = Lost::Parts(vec![line(effect)]);
            }
            _ => {}
        }
    }

    /// Classifies an effect by the rules of [`super::Reapply`].
    fn classify(&mut self, effect: &Effect<'_>, now_ms: u64) -> Verdict {
        if self.has_changed {
            return Verdict::Changed;
        }
        match *effect {
            Effect::PutString { deadline: Some(ms), .. }
            | Effect::PutCollection { deadline: Some(ms), .. }
                if ms <= now_ms =>
            {
                Verdict::Nothing
            }
            Effect::PutString { .. }
            | Effect::PutCollection { .. }
            | Effect::Edit { creates: true, .. } => {
                self.is_there = true;
                Verdict::Writes
            }
            Effect::Delete { cause: Cause::Expired | Cause::Evicted, .. } => Verdict::Nothing,
            Effect::Delete { .. } if !self.is_there => Verdict::Nothing,
            Effect::Delete { .. } => {
                self.is_there = false;
                Verdict::Writes
            }
            _ if !self.is_there => Verdict::Changed,
            _ => Verdict::Writes,
        }
    }

    /// Whether the lost value equals the current one.
    #[must_use]
    pub fn is_same(&self) -> bool {
        match (&self.lost, &self.now) {
            (Lost::Value(lost), Some(now)) => lost == now && lost.len <= SHOWN_MAX as u64,
            (Lost::Deleted, now) => now.is_none(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_of_a_value_is_kept_across_any_writes() {
        let mut value = ValuePreview::new(b"abc");
        value.put(value.len, b"de");
        value.put(1, b"X");
        assert_eq!((value.head.as_slice(), value.len), (b"aXcde".as_slice(), 5));
        value.put(7, b"z");
        assert_eq!((value.head.as_slice(), value.len), (b"aXcde\0\0z".as_slice(), 8));
        value.put(1 << 40, b"far");
        assert_eq!((value.head.len(), value.len), (SHOWN_MAX, (1 << 40) + 3));
    }
}
