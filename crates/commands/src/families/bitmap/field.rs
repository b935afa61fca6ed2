//! An integer field at any bit offset in a string, for BITFIELD.

/// The OVERFLOW mode: how to handle a result that does not fit in the field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Overflow {
    /// The upper bits are dropped.
    Wrap,
    /// The result is clamped to the field's range.
    Saturate,
    /// The field is left unchanged.
    Fail,
}

/// The position and type of a field.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    /// The offset of the first bit.
    pub(super) bit: u64,
    /// The number of bits: 1 to 64 if signed, 1 to 63 if unsigned.
    pub(super) width: u32,
    /// Whether the first bit is a sign bit.
    pub(super) signed: bool,
}

/// The most bytes that a field can span: 64 bits that start in the middle of a byte.
const BYTES_MAX: usize = 9;

impl Field {
    /// Parses a type such as `i16` or `u8`. Returns whether it is signed, and its width.
    pub(super) fn parse_type(text: &[u8]) -> Option<(bool, u32)> {
        let (signed, width) = match text {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => return None,
        };
        let width = crate::numbers::parse_i64(width)?;
        let width_max = if signed { 64 } else { 63 };
        (1..=width_max).contains(&width).then_some((signed, width as u32))
    }

    /// Returns the index of the field's first byte, and the number of bytes that it spans.
    fn bytes(self) -> (usize, usize) {
        let bits = (self.bit % 8) + u64::from(self.width);
        ((self.bit / 8) as usize, bits.div_ceil(8) as usize)
    }

    /// The minimum length of a string that contains the field.
    pub(super) fn end(self) -> usize {
        let (first, len) = self.bytes();
        first + len
    }

    /// Returns the bytes that the field spans as one big-endian number. Missing bytes are zero.
    fn window(self, string: &[u8]) -> u128 {
        let (first, len) = self.bytes();
        (first..first + len)
            .fold(0, |window, at| window << 8 | u128::from(string.get(at).copied().unwrap_or(0)))
    }

    /// The number of bits in the window that follow the field.
    fn shift(self) -> u32 {
        self.bytes().1 as u32 * 8 - (self.bit % 8) as u32 - self.width
    }

    fn mask(self) -> u128 {
        (1 << self.width) - 1
    }

    /// Returns the field's value.
    pub(super) fn read(self, string: &[u8]) -> i64 {
        self.truncated((self.window(string) >> self.shift()) as i128)
    }

    /// Returns the offset and the contents of the field's bytes, with the field set to `number`.
    pub(super) fn written(self, string: &[u8], number: i64) -> (usize, Vec<u8>) {
        let (first, len) = self.bytes();
        let number = (number as u128 & self.mask()) << self.shift();
        let window = self.window(string) & !(self.mask() << self.shift()) | number;
        let bytes: [u8; 16] = window.to_be_bytes();
        debug_assert!(len <= BYTES_MAX);
        (first, bytes[16 - len..].to_vec())
    }

    /// Truncates a number to the field's width, and sign-extends it if the field is signed.
    fn truncated(self, number: i128) -> i64 {
        let bits = number as u128 & self.mask();
        let negative = self.signed && bits >> (self.width - 1) == 1;
        if negative { (bits | !self.mask()) as i64 } else { bits as i64 }
    }

    /// Applies the overflow mode to a result. Returns `None` if it overflows under FAIL.
    pub(super) fn fit(self, result: i128, overflow: Overflow) -> Option<i64> {
        let (low, high) = if self.signed {
            (-(1_i128 << (self.width - 1)), (1_i128 << (self.width - 1)) - 1)
        } else {
            (0, (1_i128 << self.width) - 1)
        };
        if (low..=high).contains(&result) {
            return Some(result as i64);
        }
        match overflow {
            Overflow::Wrap => Some(self.truncated(result)),
            Overflow::Saturate => Some(result.clamp(low, high) as i64),
            Overflow::Fail => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_field_reads_back_and_other_bits_are_unchanged() {
        for signed in [false, true] {
            for width in 1..=if signed { 64 } else { 63 } {
                for bit in 0..24 {
                    let field = Field { bit, width, signed };
                    for background in [0x00, 0xff] {
                        let mut string = vec![background; 16];
                        let number = field.truncated(0x5a5a_5a5a_5a5a_5a5a_1234);
                        let (at, bytes) = field.written(&string, number);
                        string[at..at + bytes.len()].copy_from_slice(&bytes);
                        assert_eq!(field.read(&string), number, "{field:?}");
                        let rest = field.read(&[background; 16]);
                        let (at, bytes) = field.written(&string, rest);
                        string[at..at + bytes.len()].copy_from_slice(&bytes);
                        assert_eq!(string, vec![background; 16], "{field:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn types_are_read_strictly() {
        for (text, expected) in [
            ("u63", Some((false, 63))),
            ("i64", Some((true, 64))),
            ("u1", Some((false, 1))),
            ("u64", None),
            ("i65", None),
            ("u0", None),
            ("u08", None),
            ("U8", None),
            ("x8", None),
            ("", None),
            ("i", None),
        ] {
            assert_eq!(Field::parse_type(text.as_bytes()), expected, "{text}");
        }
    }
}
