//! One key of a provisional record, and its encoding in [`crate::record::Note::Unconfirmed`].

use trefoil_clock::{Dot, Lsn, Shards};

use super::KeyName;
use crate::key::stripe_of_key;
use crate::record::codec::{TABLES, Table, put_bytes, take_byte, take_bytes};
use crate::record::{DecodeError, put_dot, take_dot};
use crate::varint;

/// A key that a provisional record writes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ProvisionalWrite {
    /// The record.
    pub part: Part,
    /// The key.
    pub key: KeyName,
    pub(super) stripe: u16,
    /// The position in the local log that a majority has to confirm. `None` until the version
    /// vector is known to have the whole record: a state transfer brings one stripe at a time.
    pub needs: Option<Lsn>,
    /// [`Part::is_applied`] contradicts the record's fate.
    pub is_tainted: bool,
}

/// A provisional record, as one partition has it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Part {
    /// The local record that brought it.
    pub lsn: Lsn,
    /// Its dot in the partition.
    pub dot: Dot,
    /// The term in which it was written.
    pub term: Dot,
    /// The partitions in which it must have one fate.
    pub spans: Shards,
    /// The keys' states include it. Otherwise it was skipped as void.
    pub is_applied: bool,
}

impl Part {
    /// Its write to one key. `is_whole` says that the version vector has all of the record.
    #[must_use]
    pub fn write(self, key: (Table, &[u8]), is_whole: bool) -> ProvisionalWrite {
        self.write_in(stripe_of_key(key.1), key, is_whole)
    }

    /// The same for a key whose stripe is known.
    pub(crate) fn write_in(
        self,
        stripe: usize,
        (table, key): (Table, &[u8]),
        is_whole: bool,
    ) -> ProvisionalWrite {
        ProvisionalWrite {
            part: self,
            key: (table, key.into()),
            stripe: stripe as u16,
            needs: (is_whole || !self.is_applied).then_some(self.lsn),
            is_tainted: false,
        }
    }
}

impl ProvisionalWrite {
    pub(crate) fn name(&self) -> (Table, &[u8]) {
        (self.key.0, &self.key.1)
    }

    pub(crate) fn stripe(&self) -> u16 {
        self.stripe
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Part { lsn, dot, term, spans, is_applied } = self.part;
        varint::put(out, lsn.0);
        put_dot(out, dot);
        put_dot(out, term);
        varint::put(out, spans.bits());
        out.extend_from_slice(&[u8::from(is_applied), self.key.0]);
        put_bytes(out, &self.key.1);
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

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Origin, ShardId};

    use super::*;

    #[test]
    fn a_provisional_write_keeps_its_bytes() {
        let dot = Dot { stamp: Hlc(7), origin: Origin(2).in_shard(ShardId(1)) };
        let term = Dot { stamp: Hlc(5), origin: Origin(2) };
        let applied =
            Part { lsn: Lsn(300), dot, term, spans: Shards::of_bits(0b110), is_applied: true };
        let skipped = Part { is_applied: false, ..applied };
        let writes = [applied.write((3, b"key"), false), skipped.write((0, b""), false)];
        let mut bytes = Vec::new();
        for write in &writes {
            write.encode(&mut bytes);
        }
        let part = &b"\xac\x02\x07\x82\x80\x80\x20\x05\x02\x06"[..];
        assert_eq!(bytes, [part, b"\x01\x03\x03key", part, b"\x00\x00\x00"].concat());
        assert_eq!(ProvisionalWrite::decode_all(&bytes), Ok(writes.to_vec()));
        assert!(ProvisionalWrite::decode_all(&bytes[..bytes.len() - 1]).is_err());
        assert!(ProvisionalWrite::decode_all(&[part, b"\x01\xff\x00"].concat()).is_err());
    }
}
