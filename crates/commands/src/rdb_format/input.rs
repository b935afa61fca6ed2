//! A bounds-checked reader of untrusted bytes. A read past the end returns `None`.

#[derive(Clone, Debug)]
pub struct Input<'p> {
    rest: &'p [u8],
    /// The remaining budget for decompressed strings, in bytes.
    pub(crate) room: usize,
    /// The bytes by which a compressed string has exceeded `room`; 0 if none has.
    pub(crate) excess: usize,
    /// The bytes that a failed read lacked; 0 if no read reached the end.
    pub(crate) missing: usize,
}

/// The total size to which the compressed strings of a payload may expand. A log record must be
/// smaller than 4 GiB, so there is no use for a value of more than half that size.
const ROOM: usize = 2 << 30;

impl<'p> Input<'p> {
    pub(crate) fn new(bytes: &'p [u8]) -> Input<'p> {
        Input { rest: bytes, room: ROOM, excess: 0, missing: 0 }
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

    /// Reads a little-endian signed integer of `width` bytes (1 to 8).
    pub(crate) fn integer(&mut self, width: usize) -> Option<i64> {
        let mut bytes = [0; 8];
        // Fill the high bytes, so that the right shift extends the sign.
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
