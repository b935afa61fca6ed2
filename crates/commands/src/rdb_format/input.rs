//! Bytes from outside, taken off the front. Who asks for more than there is gets none.

#[derive(Clone, Debug)]
pub struct Input<'p> {
    rest: &'p [u8],
    /// Bytes that compressed strings may still unpack to.
    pub(crate) room: usize,
    /// The bytes that a failed read lacked; 0 if no read reached the end.
    pub(crate) missing: usize,
}

/// Bytes that the compressed strings of a payload may unpack to. The log takes no record of 4 GiB, so a value
/// beyond half of that is of no use.
const ROOM: usize = 2 << 30;

impl<'p> Input<'p> {
    pub(crate) fn new(bytes: &'p [u8]) -> Input<'p> {
        Input { rest: bytes, room: ROOM, missing: 0 }
    }

    pub(crate) fn take(&mut self, len: usize) -> Option<&'p [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len).or_else(|| {
            self.missing = len - self.rest.len();
            None
        })?;
        self.rest = rest;
        Some(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    /// A signed integer of `width` bytes, 1 to 8, the lowest first.
    pub(crate) fn integer(&mut self, width: usize) -> Option<i64> {
        let mut bytes = [0; 8];
        // At the upper end, so that shifting it down brings the sign along.
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Some(i64::from_le_bytes(bytes) >> (64 - 8 * width))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.rest.len()
    }
}
