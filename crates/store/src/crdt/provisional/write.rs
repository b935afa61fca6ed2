//! One key of a provisional record, and its encoding in [`crate::record::Note::Unconfirmed`].

use trefoil_clock::{Dot, Lsn, Shards};

use crate::crdt::{Fate, Lineage};
use crate::key::stripe_of_key;
use crate::record::codec::{TABLES, Table, put_bytes, take_byte, take_bytes};
use crate::record::{DecodeError, put_dot, take_dot};
use crate::varint;

/// The value of [`ProvisionalWrite::needs`] while a part of the record is missing.
pub(super) const INCOMPLETE: Lsn = Lsn(u64::MAX);

/// A key that a provisional record writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProvisionalWrite {
    /// The local record that brought it.
    pub(crate) lsn: Lsn,
    pub(crate) dot: Dot,
    pub(crate) term: Dot,
    /// The partitions that have a part of the record.
    pub(crate) spans: Shards,
    /// The key's state includes the write. Otherwise it was skipped as void.
    pub(crate) is_applied: bool,
    pub(crate) table: Table,
    pub(crate) key: Box<[u8]>,
    pub(super) stripe: u16,
    /// The position in the local log that a majority has to confirm.
    pub(super) needs: Lsn,
    /// `is_applied` contradicts the lineage.
    pub(super) is_tainted: bool,
}

/// The part of a provisional record that belongs to one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    pub(crate) lsn: Lsn,
    pub(crate) dot: Dot,
    pub(crate) term: Dot,
    pub(crate) spans: Shards,
    pub(crate) is_applied: bool,
}

impl Part {
    /// Its write to one key. `is_complete` says that all parts of the record are here.
    pub(crate) fn write(self, key: (Table, &[u8]), is_complete: bool) -> ProvisionalWrite {
        self.write_in(stripe_of_key(key.1), key, is_complete)
    }

    /// The same for a key whose stripe is known.
    pub(crate) fn write_in(
        self,
        stripe: usize,
        (table, key): (Table, &[u8]),
        is_complete: bool,
    ) -> ProvisionalWrite {
        let Part { lsn, dot, term, spans, is_applied } = self;
        ProvisionalWrite {
            lsn,
            dot,
            term,
            spans,
            is_applied,
            table,
            key: key.into(),
            stripe: stripe as u16,
            needs: if is_complete || !is_applied { lsn } else { INCOMPLETE },
            is_tainted: false,
        }
    }
}

impl ProvisionalWrite {
    pub(crate) fn part(&self) -> Part {
        let &ProvisionalWrite { lsn, dot, term, spans, is_applied, .. } = self;
        Part { lsn, dot, term, spans, is_applied }
    }

    pub(crate) fn name(&self) -> (Table, &[u8]) {
        (self.table, &self.key)
    }

    pub(crate) fn stripe(&self) -> u16 {
        self.stripe
    }

    /// Whether the key's state is wrong under `lineage`.
    pub(crate) fn contradicts(&self, lineage: Option<&Lineage>) -> bool {
        match lineage.map(|it| it.fate(self.dot, self.term)) {
            Some(Fate::Valid) => !self.is_applied,
            Some(Fate::Void) => self.is_applied,
            Some(Fate::Settled) | None => self.is_tainted,
        }
    }

    /// Applies a lineage. It decides about a record of an earlier term even if a part is missing.
    pub(super) fn follow(&mut self, lineage: Option<&Lineage>) {
        self.is_tainted = self.contradicts(lineage);
        if self.needs == INCOMPLETE && lineage.is_some_and(|it| self.term < it.term) {
            self.needs = self.lsn;
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.lsn.0);
        put_dot(out, self.dot);
        put_dot(out, self.term);
        varint::put(out, self.spans.bits());
        out.extend_from_slice(&[u8::from(self.is_applied), self.table]);
        put_bytes(out, &self.key);
    }

    pub(crate) fn decode_all(mut input: &[u8]) -> Result<Vec<ProvisionalWrite>, DecodeError> {
        let (mut writes, input) = (Vec::new(), &mut input);
        while !input.is_empty() {
            let (lsn, dot, term) = (Lsn(varint::take(input)?), take_dot(input)?, take_dot(input)?);
            let spans = Shards::of_bits(varint::take(input)?);
            let (is_applied, table) = (take_byte(input)? != 0, take_byte(input)?);
            if table >= TABLES || !Shards::ALL.has(dot.origin.shard()) {
                return Err(DecodeError::NotAValue);
            }
            let part = Part { lsn, dot, term, spans, is_applied };
            writes.push(part.write((table, take_bytes(input)?), false));
        }
        Ok(writes)
    }
}
