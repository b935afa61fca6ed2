//! The `struct` table: packs values into binary records according to a format string.

use super::{read_float, read_signed, read_unsigned};
use crate::stack::{Stack, native};

const INTEGER_LEN_MAX: usize = 32;

pub(super) fn push_module(stack: Stack<'_>) {
    stack.push_module(&[
        ("pack", native!(pack)),
        ("unpack", native!(unpack)),
        ("size", native!(size)),
    ]);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of fixed length. With length 0, the value or the previous field gives the length.
    Chars,
    ZeroTerminated,
}

struct Field {
    kind: Kind,
    len: usize,
    alignment: usize,
    is_big_endian: bool,
}

impl Field {
    /// Converts between big-endian order and the field's byte order.
    fn reorder(&self, bytes: &mut [u8]) {
        if !self.is_big_endian {
            bytes.reverse();
        }
    }

    fn aligned(&self, offset: usize) -> usize {
        offset + (offset.wrapping_neg() & (self.alignment - 1))
    }
}

/// Iterates over the fields of the format string in argument 1.
struct Format<'a> {
    stack: Stack<'a>,
    function: &'static str,
    rest: &'a [u8],
    alignment: usize,
    is_big_endian: bool,
}

impl<'a> Format<'a> {
    fn new(stack: Stack<'a>, function: &'static str) -> Format<'a> {
        Format { stack, function, rest: stack.check_string(1), alignment: 1, is_big_endian: false }
    }

    fn number_or(&mut self, default: usize) -> usize {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            number = Some(number.unwrap_or(0) * 10 + usize::from(digit - b'0'));
            if number > Some(i32::MAX as usize) {
                self.stack.fail("integral size overflow");
            }
            self.rest = rest;
        }
        number.unwrap_or(default)
    }

    fn apply_option(&mut self, code: u8) {
        match code {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = code == b'>',
            b'!' => {
                self.alignment = self.number_or(8);
                if !self.alignment.is_power_of_two() {
                    self.stack.fail(format!("alignment {} is not a power of 2", self.alignment));
                }
            }
            _ => {
                let problem = format!("invalid format option '{}'", code.escape_ascii());
                self.stack.fail_argument(1, self.function, &problem)
            }
        }
    }
}

impl Iterator for Format<'_> {
    type Item = Field;

    fn next(&mut self) -> Option<Field> {
        loop {
            let code = *self.rest.split_off_first()?;
            let integer = if code.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, len) = match code {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.number_or(4)),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Chars, self.number_or(1)),
                b's' => (Kind::ZeroTerminated, 0),
                _ => {
                    self.apply_option(code);
                    continue;
                }
            };
            if kind == integer && len > INTEGER_LEN_MAX {
                self.stack
                    .fail(format!("integral size {len} is larger than limit of {INTEGER_LEN_MAX}"));
            }
            let alignment = if kind == Kind::Chars { 1 } else { len.clamp(1, self.alignment) };
            return Some(Field { kind, len, alignment, is_big_endian: self.is_big_endian });
        }
    }
}

fn pack(stack: Stack<'_>) -> i32 {
    let mut out = Vec::new();
    let mut argument = 1;
    for field in Format::new(stack, "pack") {
        stack.check_buffer(out.len());
        let start = field.aligned(out.len());
        out.resize(start, 0);
        argument += i32::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => out.push(0),
            Kind::Chars | Kind::ZeroTerminated => {
                let text = stack.check_string(argument);
                if text.len() < field.len {
                    stack.fail_argument(argument + 1, "pack", "string too short");
                }
                out.extend(if field.len == 0 { text } else { &text[..field.len] });
                out.extend((field.kind == Kind::ZeroTerminated).then_some(0));
            }
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                let number = stack.check_number(argument);
                let bits: u64 = match field.kind {
                    Kind::Float if field.len == 4 => (number as f32).to_bits().into(),
                    Kind::Float => number.to_bits(),
                    _ => number as i128 as u64,
                };
                out.resize(start + field.len.saturating_sub(8), 0);
                out.extend(&bits.to_be_bytes()[8 - field.len.min(8)..]);
                field.reorder(&mut out[start..]);
            }
        }
    }
    stack.push_string(&out);
    1
}

fn unpack(stack: Stack<'_>) -> i32 {
    let format = Format::new(stack, "unpack");
    let data = stack.check_string(2);
    let Ok(mut at) = usize::try_from(stack.optional_integer(3).unwrap_or(1).saturating_sub(1))
    else {
        stack.fail_argument(3, "unpack", "offset must be 1 or greater")
    };
    stack.set_top(2);
    for field in format {
        stack.check_result_count();
        at = field.aligned(at);
        let len = stored_len(stack, &field, data.get(at..).unwrap_or_default());
        let Some(bytes) = data.get(at..at.saturating_add(len)) else {
            stack.fail_argument(2, "unpack", "data string too short")
        };
        at += len;
        match field.kind {
            Kind::Padding => {}
            Kind::Chars => stack.push_string(bytes),
            Kind::ZeroTerminated => stack.push_string(&bytes[..len - 1]),
            kind => {
                let number = &mut [0; INTEGER_LEN_MAX][..len];
                number.copy_from_slice(bytes);
                field.reorder(number);
                stack.push_number(match kind {
                    Kind::Signed => read_signed(number) as f64,
                    Kind::Unsigned => read_unsigned(number) as f64,
                    _ => read_float(number),
                });
            }
        }
    }
    stack.push_number(at as f64 + 1.0);
    stack.top() - 2
}

/// The number of bytes that a field occupies at the start of `data`.
fn stored_len(stack: Stack<'_>, field: &Field, data: &[u8]) -> usize {
    match field.kind {
        Kind::ZeroTerminated => match data.iter().position(|&byte| byte == 0) {
            Some(end) => end + 1,
            None => stack.fail("unfinished string in data"),
        },
        Kind::Chars if field.len == 0 => {
            let Some(len) = stack.to_number(-1).filter(|_| stack.top() > 2) else {
                stack.fail("format 'c0' needs a previous size")
            };
            stack.pop(1);
            len as i64 as usize
        }
        _ => field.len,
    }
}

fn size(stack: Stack<'_>) -> i32 {
    let len = Format::new(stack, "size").fold(0, |len, field| match (field.kind, field.len) {
        (Kind::ZeroTerminated, _) => stack.fail_argument(1, "size", "option 's' has no fixed size"),
        (Kind::Chars, 0) => stack.fail_argument(1, "size", "option 'c0' has no fixed size"),
        _ => field.aligned(len) + field.len,
    });
    stack.push_number(len as f64);
    1
}
