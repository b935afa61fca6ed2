//! Reapplies a diverged archive to the keys that have not changed since the fork.
//!
//! A key has changed if its version is later than the fork. A missing key has no version, so
//! effects that create it are applied even if the new history deleted it, and partial updates are
//! skipped. FLUSHDB, SWAPDB, expiry and eviction are never reapplied, and neither are changes to
//! keys that another shard or region owns.
//!
//! A forwarded write whose reply may not have arrived is an exception: its node may have sent it
//! again. It creates no key that the new history may have deleted.

use std::collections::HashMap;

use trefoil_clock::Lsn;
use trefoil_log::{DivergedName, DivergedReader, FsDisk, FsFile, Run};
use trefoil_store::record::codec::TABLES;
use trefoil_store::record::{Cause, Completion, Effect};
use trefoil_store::txn::{Deadline, NewString, StripeId, Txn, Writer};
use trefoil_store::{Keyspace, Value};

use super::DivergedError;
use crate::single_leader::completions::for_each_completion;

/// Counts of the work done so far.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Reapplied {
    /// Records read.
    pub records: u64,
    /// The number of changes that were reapplied.
    pub applied: u64,
    /// The number of changes that were skipped because the key has changed since.
    pub changed: u64,
    /// Changes of kinds that are never reapplied, or of keys that belong to another shard now.
    pub ignored: u64,
    /// The record that must commit before the reply is sent.
    pub depends_on: Lsn,
}

/// An incremental REPLICATION DIVERGED APPLY.
pub struct Reapply {
    reader: DivergedReader<FsFile>,
    /// The first pass, which fills `settled`.
    survey: Option<DivergedReader<FsFile>>,
    /// For each forwarding stream, the number of the first command whose reply may not have
    /// arrived.
    settled: HashMap<u64, u64>,
    /// The last record that both histories have.
    fork: Lsn,
    /// The versions that this operation wrote, by table and key.
    own: HashMap<(u8, Box<[u8]>), u64>,
    /// The counts so far.
    pub report: Reapplied,
}

/// The outcome of reapplying one change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disposition {
    Applied,
    Changed,
    Ignored,
}

impl Reapply {
    /// Opens an archive.
    pub fn new(disk: &FsDisk, archive: &DivergedName) -> Result<Reapply, DivergedError> {
        let reader = DivergedReader::open(disk, archive)?;
        let fork = Lsn(archive.first.0.saturating_sub(1));
        let (survey, settled) = (Some(DivergedReader::open(disk, archive)?), HashMap::new());
        Ok(Reapply {
            reader,
            survey,
            settled,
            fork,
            own: HashMap::new(),
            report: Reapplied::default(),
        })
    }

    /// Processes the next run. Returns false at the end of the archive.
    pub fn step(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
    ) -> Result<bool, DivergedError> {
        if let Some(survey) = &mut self.survey {
            let settle = |it: Completion<'_>, _| _ = self.settled.insert(it.stream, it.settled);
            match survey.next()? {
                // The second pass reports a malformed record.
                Some(run) => _ = for_each_completion(&run, settle),
                None => self.survey = None,
            }
            return Ok(true);
        }
        let Some(run) = self.reader.next()? else { return Ok(false) };
        let Reapply { fork, own, report, settled, .. } = self;
        apply_run(&run, &mut Target { keyspace, writer, fork: *fork, settled, own, report })?;
        Ok(true)
    }
}

struct Target<'t> {
    keyspace: &'t Keyspace,
    writer: &'t mut Writer,
    fork: Lsn,
    settled: &'t HashMap<u64, u64>,
    own: &'t mut HashMap<(u8, Box<[u8]>), u64>,
    report: &'t mut Reapplied,
}

fn apply_run(run: &Run<'_>, target: &mut Target<'_>) -> Result<(), DivergedError> {
    for record in run.records() {
        let mut bytes = record?.effects;
        let mut effects = Vec::new();
        while !bytes.is_empty() {
            effects.push(Effect::decode(&mut bytes)?);
        }
        target.apply_record(&effects);
    }
    Ok(())
}

impl Target<'_> {
    /// Reapplies a record's eligible effects atomically, as one new record.
    fn apply_record(&mut self, effects: &[Effect<'_>]) {
        self.report.records += 1;
        let keyspace = self.keyspace;
        let mut completions = effects.iter().filter_map(Effect::completion);
        let may_be_resent = completions.any(|it| Some(&it.number) >= self.settled.get(&it.stream));
        let is_foreign = |effect: &&Effect<'_>| {
            effect
                .key()
                .is_some_and(|(table, key)| is_foreign_key(keyspace, self.writer, table, key))
        };
        let (foreign, effects): (Vec<&Effect<'_>>, Vec<_>) =
            effects.iter().filter(|it| !it.describes_command()).partition(is_foreign);
        self.report.ignored += foreign.len() as u64;
        let keys = || effects.iter().filter_map(|effect| effect.key());
        let mut stripes: Vec<StripeId> = keys()
            .map(|(table, key)| StripeId::new(table, keyspace.key(key).stripe() as u16))
            .collect();
        let mut txn = Txn::several(keyspace, self.writer, 0, &mut stripes);
        let mut written = Vec::new();
        for effect in effects {
            let fate = apply(&mut txn, effect, self.fork, may_be_resent, self.own);
            match fate {
                Disposition::Applied => self.report.applied += 1,
                Disposition::Changed => self.report.changed += 1,
                Disposition::Ignored => self.report.ignored += 1,
            }
            if let (Disposition::Applied, Some(key)) = (fate, effect.key()) {
                written.push(key);
            }
        }
        if let Some(lsn) = txn.commit().written {
            self.report.depends_on = lsn;
            for (table, key) in written {
                self.own.insert((table, key.into()), lsn.0);
            }
        }
    }
}

/// Whether another shard owns a key, or another region may be its home.
pub(super) fn is_foreign_key(keyspace: &Keyspace, writer: &Writer, table: u8, key: &[u8]) -> bool {
    writer.hides(keyspace.key(key).stripe() as u16)
        || writer.foreign_keys.as_ref().is_some_and(|has| has(keyspace.db_of(table), key))
}

fn apply(
    txn: &mut Txn<'_>,
    effect: &Effect<'_>,
    fork: Lsn,
    may_be_resent: bool,
    own: &HashMap<(u8, Box<[u8]>), u64>,
) -> Disposition {
    let Some((table, bytes)) = effect.key() else { return Disposition::Ignored };
    let keyspace = txn.keyspace();
    let Some(db) = (0..TABLES).find(|&db| keyspace.table_of(db) == table) else {
        return Disposition::Ignored;
    };
    txn.select(db);
    let key = keyspace.key(bytes);
    let version = txn.peek(&key).map(|meta| meta.version);
    let is_ours = |version: u64| {
        own.get(&(table, bytes.into())) == Some(&version)
            || txn.stamp().is_some_and(|(lsn, _)| lsn.0 == version)
    };
    if version.is_some_and(|version| version > fork.0 && !is_ours(version)) {
        return Disposition::Changed;
    }
    if may_be_resent && version.is_none() && txn.last_delete_near(&key) > fork {
        return Disposition::Changed;
    }
    let is_over = |deadline: Option<u64>| deadline.is_some_and(|ms| ms <= txn.now_ms());
    match *effect {
        Effect::PutString { deadline, .. } | Effect::PutCollection { deadline, .. }
            if is_over(deadline) =>
        {
            return Disposition::Ignored;
        }
        Effect::PutCollection { content, deadline, marks, .. } => {
            let deadline = deadline.map_or(Deadline::None, Deadline::At);
            txn.put_elements(&key, content, marks, deadline);
        }
        Effect::Edit { edits, creates, .. } if creates || version.is_some() => {
            if !txn.edit_as(&key, edits) {
                return Disposition::Changed;
            }
        }
        Effect::PutString { value, deadline, raw, item, .. } => {
            let deadline = deadline.map_or(Deadline::None, Deadline::At);
            txn.put_with_item(&key, NewString { value: Value::Inline(value), raw }, item, deadline);
        }
        Effect::Delete { cause: Cause::Expired | Cause::Evicted, .. } => {
            return Disposition::Ignored;
        }
        Effect::Delete { .. } if version.is_none() => return Disposition::Ignored,
        Effect::Delete { .. } => _ = txn.delete(&key),
        _ if version.is_none() => return Disposition::Changed,
        Effect::SetDeadline { deadline, .. } => {
            txn.set_deadline(&key, deadline);
        }
        Effect::RaiseRegisters { updates, encoding, .. } => {
            if txn.raise_registers(&key, updates.iter(), encoding).is_err() {
                return Disposition::Changed;
            }
        }
        Effect::Append { suffix, item: Some(item), .. } => _ = txn.append_item(&key, suffix, item),
        Effect::Append { suffix, .. } => txn.append(&key, suffix),
        Effect::SetRange { offset, bytes, .. } => txn.set_range(&key, offset as usize, bytes),
        Effect::Edit { .. } => return Disposition::Changed,
        Effect::Extend { .. } | Effect::Note(_) | Effect::Flush { .. } | Effect::Swap { .. } => {
            return Disposition::Ignored;
        }
    }
    Disposition::Applied
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use trefoil_store::record::Note;

    use super::*;
    use crate::Replica;
    use crate::host::NoHost;

    #[test]
    fn a_write_that_may_have_been_resent_does_not_recreate_a_deleted_key() {
        let (replica, mut writer) = (Replica::for_tests(NoHost), Writer::new(0, 1));
        let keyspace = &replica.keyspace;
        let key = keyspace.key(b"job");
        let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
        let value = NewString { value: Value::Inline(b"resent"), raw: false };
        txn.put_with_item(&key, value, None, Deadline::None);
        let encoded = txn.effects_since(0).to_vec();
        txn.delete(&key);
        txn.commit();

        let put = Effect::decode(&mut &encoded[..]).expect("it was just logged");
        let (settled, mut report) = (HashMap::from([(7, 5)]), Reapplied::default());
        for (number, counts) in [(5, (0, 1)), (4, (1, 1))] {
            let note = Note::Completed(Completion { stream: 7, number, settled: 0, replies: b"" });
            let (own, fork) = (&mut HashMap::new(), Lsn::ZERO);
            let (writer, settled) = (&mut writer, &settled);
            Target { keyspace, writer, fork, settled, own, report: &mut report }
                .apply_record(&[put, note.into()]);
            assert_eq!((report.applied, report.changed, report.ignored), (counts.0, counts.1, 0));
        }
    }
}
