//! The RDB encodings of lengths and strings, from which all forms are built.

use std::borrow::Cow;

use super::compressed::unpack;
use super::input::Input;

const LEN_32: u8 = 0x80;
const LEN_64: u8 = 0x81;

/// The decoded prefix of a string or a count.
enum Head {
    Len(usize),
    /// The string is stored as an integer of this many bytes.
    Integer(usize),
    Compressed,
}

impl<'p> Input<'p> {
    fn head(&mut self) -> Option<Head> {
        let first = self.byte()?;
        let low = usize::from(first & 0x3f);
        Some(match first >> 6 {
            0 => Head::Len(low),
            1 => Head::Len(low << 8 | usize::from(self.byte()?)),
            2 if first == LEN_32 => Head::Len(u32::from_be_bytes(self.array()?) as usize),
            2 if first == LEN_64 => Head::Len(u64::from_be_bytes(self.array()?) as usize),
            3 if low < 3 => Head::Integer(1 << low),
            3 if low == 3 => Head::Compressed,
            _ => return None,
        })
    }

    /// Reads a length-encoded count of items or bytes.
    pub(crate) fn count(&mut self) -> Option<usize> {
        if let Head::Len(count) = self.head()? { Some(count) } else { None }
    }

    pub(crate) fn skip_counts(&mut self, counts: usize) -> Option<()> {
        (0..counts).try_for_each(|_| self.count().map(drop))
    }

    /// Skips a string without unpacking it.
    pub(crate) fn skip_string(&mut self) -> Option<()> {
        let len = match self.head()? {
            Head::Len(len) | Head::Integer(len) => len,
            Head::Compressed => self.count().zip(self.count())?.0,
        };
        self.take(len).map(drop)
    }

    pub(crate) fn string(&mut self) -> Option<Cow<'p, [u8]>> {
        Some(match self.head()? {
            Head::Len(len) => self.take(len)?.into(),
            Head::Integer(width) => self.integer(width)?.to_string().into_bytes().into(),
            Head::Compressed => {
                let (packed_len, len) = (self.count()?, self.count()?);
                self.excess = len.saturating_sub(self.room);
                self.room = self.room.checked_sub(len)?;
                unpack(self.take(packed_len)?, len)?.into()
            }
        })
    }
}

/// Appends a length-encoded count of items or bytes.
pub(crate) fn put_count(out: &mut Vec<u8>, count: usize) {
    if count < 1 << 6 {
        out.push(count as u8);
    } else if count < 1 << 14 {
        out.extend_from_slice(&(count as u16 | 1 << 14).to_be_bytes());
    } else if let Ok(count) = u32::try_from(count) {
        out.push(LEN_32);
        out.extend_from_slice(&count.to_be_bytes());
    } else {
        out.push(LEN_64);
        out.extend_from_slice(&(count as u64).to_be_bytes());
    }
}

/// Appends a string, without compression or integer encoding.
pub(crate) fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_survive_a_round_trip_whatever_their_width() {
        for (count, width) in [
            (0, 1),
            (63, 1),
            (64, 2),
            (16_383, 2),
            (16_384, 5),
            (u32::MAX as usize, 5),
            (1 << 32, 9),
        ] {
            let mut bytes = Vec::new();
            put_count(&mut bytes, count);
            assert_eq!((bytes.len(), Input::new(&bytes).count()), (width, Some(count)));
            assert_eq!(Input::new(&bytes[..width - 1]).count(), None);
        }
    }
}
