//! Listpacks: packed strings and integers, the encoding of small collections in Redis 7 and Valkey.
//!
//! ```text
//! u32 bytes, u16 elements, elements, 0xff
//! ```
//! Each element is followed by its length, for reverse traversal.

use super::input::Input;
use crate::words::Words;

const END: u8 = 0xff;
/// The maximum size of an element's trailing length, in bytes.
const LEN_WIDTH_MAX: usize = 5;

/// Writes a listpack.
#[derive(Default)]
pub(crate) struct Builder {
    elements: Vec<u8>,
    count: usize,
}

impl Builder {
    pub(crate) fn integer(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        match number {
            0..0x80 => self.push(&bytes[..1], &[]),
            -0x1000..0x1000 => self.push(&[0xc0 | bytes[1] & 0x1f], &bytes[..1]),
            _ if i16::try_from(number).is_ok() => self.push(&[0xf1], &bytes[..2]),
            _ if i32::try_from(number).is_ok() => self.push(&[0xf3], &bytes[..4]),
            _ => self.push(&[0xf4], &bytes),
        }
    }

    pub(crate) fn string(&mut self, bytes: &[u8]) {
        let [a, b, c, d] = (bytes.len() as u32).to_le_bytes();
        match bytes.len() {
            0..0x40 => self.push(&[0x80 | a], bytes),
            0x40..0x1000 => self.push(&[0xe0 | b, a], bytes),
            _ => self.push(&[0xf0, a, b, c, d], bytes),
        }
    }

    pub(crate) fn extend(&mut self, other: &Builder) {
        self.elements.extend_from_slice(&other.elements);
        self.count += other.count;
    }

    pub(crate) fn bytes_len(&self) -> usize {
        self.elements.len()
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        let len = (self.elements.len() + 7) as u32;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&len.to_le_bytes()[..], &count.to_le_bytes(), &self.elements, &[END]].concat()
    }

    fn push(&mut self, head: &[u8], rest: &[u8]) {
        self.elements.extend_from_slice(head);
        self.elements.extend_from_slice(rest);
        let len = head.len() + rest.len();
        let highest = len.ilog2() / 7;
        self.elements.push((len >> (7 * highest)) as u8);
        self.elements.extend((0..highest).rev().map(|group| (len >> (7 * group)) as u8 | 0x80));
        self.count += 1;
    }
}

/// Appends the elements of a listpack to `out`. Returns `None` if it is malformed.
pub(crate) fn read(packed: &[u8], out: &mut Words) -> Option<()> {
    let mut input = Input::new(packed);
    if u32::from_le_bytes(input.array()?) as usize != packed.len() {
        return None;
    }
    // The element count saturates at 65,535, so rely on the end marker instead.
    input.array::<2>()?;
    loop {
        let len = input.len();
        let head = input.byte()?;
        if head == END {
            return input.is_empty().then_some(());
        }
        element(head, &mut input, out)?;
        let len = len - input.len();
        skip_trailing_len(&mut input, len)?;
    }
}

fn element(head: u8, input: &mut Input<'_>, out: &mut Words) -> Option<()> {
    let low = |bits: u8| usize::from(head & ((1 << bits) - 1));
    match head {
        0x00..=0x7f => out.push_integer(head.into()),
        0x80..=0xbf => out.push(input.take(low(6))?),
        0xc0..=0xdf => {
            let bits = (low(5) << 8 | usize::from(input.byte()?)) as i16;
            // Sign-extend a 13-bit integer.
            out.push_integer((bits << 3 >> 3).into());
        }
        0xe0..=0xef => {
            let len = low(4) << 8 | usize::from(input.byte()?);
            out.push(input.take(len)?);
        }
        0xf0 => {
            let len = u32::from_le_bytes(input.array()?) as usize;
            out.push(input.take(len)?);
        }
        0xf1..=0xf3 => out.push_integer(input.integer(usize::from(head - 0xef))?),
        0xf4 => out.push_integer(input.integer(8)?),
        _ => return None,
    }
    Some(())
}

/// Skips the length that follows an element, which has seven bits per byte, most significant first.
/// Servers disagree on its width for the lengths 16,383 and 2,097,151, so this reads bytes until
/// they decode to `len`.
fn skip_trailing_len(input: &mut Input<'_>, len: usize) -> Option<()> {
    let mut read = 0;
    for _ in 0..LEN_WIDTH_MAX {
        read = read << 7 | usize::from(input.byte()? & 0x7f);
        if read == len {
            return Some(());
        }
    }
    None
}
