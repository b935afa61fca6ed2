//! Records as the simulation writes them, and how they travel.
//!
//! A record's `id` is given once in a run, by the simulation, not by the code under test: it is what
//! checkers compare. Ids are dense from 1; 0 stands for the beginning.

use std::sync::Arc;

use trefoil_clock::{Epoch, Lsn, Position};
use trefoil_replication::single_leader::RunHead;

use super::collections::COLLECTIONS;

/// Keys: registers, then counters, then the two halves of pairs, then collections.
pub(crate) const REGISTERS: u8 = 5;
pub(crate) const COUNTERS: u8 = 2;
pub(crate) const PAIR: [u8; 2] = [REGISTERS + COUNTERS, REGISTERS + COUNTERS + 1];
pub(crate) const FIRST_COLLECTION: u8 = PAIR[1] + 1;
/// All keys.
pub(crate) const KEYS: usize = FIRST_COLLECTION as usize + COLLECTIONS;

/// Bytes of one record in a frame, in files and in counts of lag; effects are not counted.
pub(crate) const RECORD_BYTES: u64 = 18;

/// What a record does, or what is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// Sets a register to the record's id.
    Put(u8),
    /// Removes a register.
    Remove(u8),
    /// Adds to a counter.
    Add(u8, u64),
    /// Sets both halves of the pair to the record's id.
    Pair,
    /// A command on a collection. In a request the number draws it; in a record it tells everything
    /// that the key holds then, see
    /// [`Collections::print`](super::collections::Collections::print).
    Command(u8, u32),
    /// A command on each collection, as one transaction; the numbers likewise.
    Transaction([u32; COLLECTIONS]),
    /// Nothing: the first record of an epoch.
    Barrier,
}

/// The numbers of a [`Change`] in a message.
type Operand = [u32; COLLECTIONS];

impl Change {
    /// The keys that it changes.
    pub(crate) fn keys(self) -> &'static [u8] {
        const EACH: [u8; KEYS] = {
            let mut each = [0; KEYS];
            let mut at = 0;
            while at < KEYS {
                each[at] = at as u8;
                at += 1;
            }
            each
        };
        match self {
            Change::Put(key)
            | Change::Remove(key)
            | Change::Add(key, _)
            | Change::Command(key, _) => &EACH[usize::from(key)..=usize::from(key)],
            Change::Pair => &EACH[usize::from(PAIR[0])..=usize::from(PAIR[1])],
            Change::Transaction(_) => &EACH[usize::from(FIRST_COLLECTION)..],
            Change::Barrier => &[],
        }
    }

    /// The number of a key that a command changes: what it was drawn from, or what tells the key.
    pub(crate) fn number(self, key: u8) -> Option<u32> {
        match self {
            Change::Command(_, number) => Some(number),
            Change::Transaction(numbers) => Some(numbers[usize::from(key - FIRST_COLLECTION)]),
            _ => None,
        }
    }

    fn code(self) -> (u8, u8, Operand) {
        let (kind, key, by) = match self {
            Change::Put(key) => (0, key, 0),
            Change::Remove(key) => (1, key, 0),
            Change::Add(key, by) => (2, key, by),
            Change::Pair => (3, 0, 0),
            Change::Barrier => (4, 0, 0),
            Change::Command(key, print) => (5, key, print.into()),
            Change::Transaction(numbers) => return (6, 0, numbers),
        };
        let mut operand = Operand::default();
        (operand[0], operand[1]) = (by as u32, (by >> 32) as u32);
        (kind, key, operand)
    }

    fn from_code(kind: u8, key: u8, by: Operand) -> Option<Change> {
        Some(match kind {
            0 => Change::Put(key),
            1 => Change::Remove(key),
            2 => Change::Add(key, u64::from(by[1]) << 32 | u64::from(by[0])),
            3 => Change::Pair,
            4 => Change::Barrier,
            5 => Change::Command(key, by[0]),
            6 => Change::Transaction(by),
            _ => return None,
        })
    }
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) epoch: Epoch,
    pub(crate) lsn: Lsn,
    pub(crate) id: u64,
    pub(crate) change: Change,
    /// What a command did, as the store logs it.
    pub(crate) effects: Arc<[u8]>,
}

impl Record {
    pub(crate) fn position(&self) -> Position {
        Position { epoch: self.epoch, lsn: self.lsn }
    }
}

/// Records as the payload of an Append: one run per epoch.
pub(crate) fn encode_runs(records: &[Record], out: &mut Vec<u8>) {
    for run in records.chunk_by(|a, b| a.epoch == b.epoch) {
        out.extend_from_slice(&run[0].epoch.0.to_le_bytes());
        out.extend_from_slice(&run[0].lsn.0.to_le_bytes());
        out.extend_from_slice(&(run.len() as u32).to_le_bytes());
        for record in run {
            let (kind, key, by) = record.change.code();
            out.extend_from_slice(&record.id.to_le_bytes());
            out.push(kind);
            out.push(key);
            out.extend_from_slice(by.map(u32::to_le_bytes).as_flattened());
            out.extend_from_slice(&(record.effects.len() as u32).to_le_bytes());
            out.extend_from_slice(&record.effects);
        }
    }
}

/// The runs of an Append and their records. None: they are not what [`encode_runs`] wrote.
pub(crate) fn decode_runs(mut bytes: &[u8]) -> Option<(Vec<RunHead>, Vec<Record>)> {
    let (mut heads, mut records) = (Vec::new(), Vec::new());
    while !bytes.is_empty() {
        let epoch = Epoch(take_u64(&mut bytes)?);
        let first = Lsn(take_u64(&mut bytes)?);
        let (count, rest) = bytes.split_first_chunk::<4>()?;
        bytes = rest;
        let count = u32::from_le_bytes(*count);
        heads.push(RunHead { epoch, first, count });
        for lsn in first.0..first.0 + u64::from(count) {
            let id = take_u64(&mut bytes)?;
            let ([kind, key], rest) = bytes.split_first_chunk::<2>()?;
            bytes = rest;
            let (by, rest) = bytes.split_first_chunk::<{ size_of::<Operand>() }>()?;
            let by = std::array::from_fn(|at| u32::from_le_bytes(by.as_chunks().0[at]));
            bytes = rest;
            let change = Change::from_code(*kind, *key, by)?;
            let (len, rest) = bytes.split_first_chunk::<4>()?;
            let (effects, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
            bytes = rest;
            records.push(Record { epoch, lsn: Lsn(lsn), id, change, effects: effects.into() });
        }
    }
    Some((heads, records))
}

pub(crate) fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk::<8>()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}
