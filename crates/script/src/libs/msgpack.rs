//! The `cmsgpack` table: the subset of MessagePack without binary and extension types.

use std::ops::Range;

use super::{
    Fields, OUTPUT_CAPACITY, Shape, for_each_sorted, push_grown_list, read_float, read_signed,
    read_unsigned,
};
use crate::convert::exact_integer;
use crate::stack::{Stack, Value, native};

/// Tables nested more deeply are packed as nil, as in Redis.
const PACK_DEPTH_MAX: usize = 16;
const UNPACK_DEPTH_MAX: usize = 1_000;
/// The most elements for which a table gets room in advance, because a length may be false.
const RESERVED_MAX: usize = 64;

const NIL: u8 = 0xc0;
/// The markers for fewer than 16 elements, and for a 16-bit count.
const ARRAY: [u8; 2] = [0x90, 0xdc];
const MAP: [u8; 2] = [0x80, 0xde];

pub(super) fn push_module(stack: Stack<'_>) {
    stack.push_module(&[
        ("pack", native!(pack)),
        ("unpack", native!(|stack| unpack(stack, i64::MAX, None) - 1)),
        ("unpack_one", native!(|stack| unpack(stack, 1, stack.optional_integer(2)))),
        ("unpack_limit", native!(unpack_limit)),
    ]);
}

fn pack(stack: Stack<'_>) -> i32 {
    if stack.top() == 0 {
        stack.fail_argument(0, "pack", "MessagePack pack needs input.");
    }
    let mut packer =
        Packer { stack, out: Vec::with_capacity(OUTPUT_CAPACITY), fields: Fields::default() };
    (1..=stack.top()).for_each(|index| packer.value(index, 0));
    stack.push_string(&packer.out);
    1
}

struct Packer<'a> {
    stack: Stack<'a>,
    out: Vec<u8>,
    fields: Fields<'a>,
}

impl Packer<'_> {
    /// Writes a marker and the low `width` bytes of a value.
    fn put(&mut self, marker: u8, value: u64, width: usize) {
        self.out.push(marker);
        self.out.extend(&value.to_be_bytes()[8 - width..]);
    }

    /// Writes a 16-bit length, or a 32-bit length under the next marker.
    fn put_len(&mut self, marker: u8, len: usize) {
        match len {
            ..=0xffff => self.put(marker, len as u64, 2),
            _ => self.put(marker + 1, len as u64, 4),
        }
    }

    fn put_count(&mut self, [short, long]: [u8; 2], count: usize) {
        match count {
            ..16 => self.out.push(short | count as u8),
            _ => self.put_len(long, count),
        }
    }

    fn value(&mut self, index: i32, depth: usize) {
        match self.stack.get(index) {
            Value::Table if depth < PACK_DEPTH_MAX => self.table(index, depth + 1),
            value => self.scalar(value),
        }
    }

    fn scalar(&mut self, value: Value<'_>) {
        self.stack.check_buffer(self.out.len());
        match value {
            Value::Boolean(value) => self.out.push(0xc2 + u8::from(value)),
            Value::Number(number) => self.number(number),
            Value::String(text) => {
                match text.len() {
                    len @ ..32 => self.out.push(0xa0 | len as u8),
                    len @ 32..256 => self.put(0xd9, len as u64, 1),
                    len => self.put_len(0xda, len),
                }
                self.out.extend(text);
            }
            _ => self.out.push(NIL),
        }
    }

    fn number(&mut self, number: f64) {
        match exact_integer(number) {
            Some(integer @ -32..128) => self.out.push(integer as u8),
            Some(integer) => {
                let (marker, bits) = match integer < 0 {
                    true => (0xd0, 65 - integer.leading_ones()),
                    false => (0xcc, 64 - integer.leading_zeros()),
                };
                let width = bits.div_ceil(8).next_power_of_two();
                self.put(marker + width.ilog2() as u8, integer.cast_unsigned(), width as usize);
            }
            None if f64::from(number as f32) == number => {
                self.put(0xca, (number as f32).to_bits().into(), 4);
            }
            None => self.put(0xcb, number.to_bits(), 8),
        }
    }

    fn table(&mut self, table: i32, depth: usize) {
        let stack = self.stack;
        stack.check_buffer(self.out.len());
        stack.poll();
        if let Some(fields) = self.fields.read(stack, table) {
            return self.record(table, fields, depth);
        }
        let Shape { count, last_index } = Shape::of(stack, table);
        let is_array = last_index == Some(count);
        self.put_count(if is_array { ARRAY } else { MAP }, count);
        if !is_array {
            return for_each_sorted(stack, table, |key, value| {
                self.value(key, depth);
                self.value(value, depth);
            });
        }
        for position in 1..=count as i32 {
            stack.push_item(table, position);
            self.value(stack.top(), depth);
            stack.pop(1);
        }
    }

    /// Packs a table whose fields have been read.
    fn record(&mut self, table: i32, fields: Range<usize>, depth: usize) {
        self.put_count(MAP, fields.len());
        for at in fields.clone() {
            let (name, value) = self.fields.0[at];
            self.scalar(Value::String(name));
            if value == Value::Table {
                self.stack.push_field(table, name);
                self.value(self.stack.top(), depth);
                self.stack.pop(1);
            } else {
                self.scalar(value);
            }
        }
        self.fields.0.truncate(fields.start);
    }
}

fn unpack_limit(stack: Stack<'_>) -> i32 {
    match (stack.check_number(2) as i64, stack.optional_integer(3)) {
        (0, None | Some(0)) => unpack(stack, i64::MAX, None) - 1,
        (limit, offset) => unpack(stack, limit, offset),
    }
}

/// Pushes the next offset (-1 at the end) and up to `limit` values. Returns how many it pushed.
fn unpack(stack: Stack<'_>, limit: i64, offset: Option<i64>) -> i32 {
    let input = stack.check_string(1);
    let (offset, len) = (offset.unwrap_or(0), input.len());
    if offset < 0 || limit < 0 {
        stack.fail(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        ));
    }
    let Some(rest) = input.get(offset as usize..) else {
        stack.fail(format!("Start offset {offset} greater than input length {len}."))
    };
    stack.set_top(1);
    let mut unpacker =
        Unpacker { stack, rest, may_have_nil: limit < i64::MAX || rest.contains(&NIL) };
    while !unpacker.rest.is_empty() && i64::from(stack.top()) <= limit {
        stack.check_result_count();
        unpacker.value(0);
    }
    stack.push_number(if unpacker.rest.is_empty() {
        -1.0
    } else {
        (len - unpacker.rest.len()) as f64
    });
    stack.insert(2);
    stack.top() - 1
}

struct Unpacker<'a> {
    stack: Stack<'a>,
    rest: &'a [u8],
    /// The layout of an array with holes, and so its length, depends on how it has grown. A call
    /// with a limit may read a small part of the input, and so does not search it.
    may_have_nil: bool,
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, len: usize) -> &'a [u8] {
        self.rest.split_off(..len).unwrap_or_else(|| self.stack.fail("Missing bytes in input."))
    }

    /// Reads the length of a string, array or map.
    fn len(&mut self, marker: u8) -> usize {
        let width = match marker {
            0x80..=0x9f => return usize::from(marker & 0x0f),
            0xa0..=0xbf => return usize::from(marker & 0x1f),
            0xd9 => 1,
            0xda | 0xdc | 0xde => 2,
            _ => 4,
        };
        read_unsigned(self.take(width)) as usize
    }

    fn value(&mut self, depth: usize) {
        let stack = self.stack;
        if depth > UNPACK_DEPTH_MAX {
            stack.fail("MessagePack input is nested more than 1000 levels deep.");
        }
        let marker = self.take(1)[0];
        let width = 1 << (marker & 3);
        match marker {
            0x00..=0x7f | 0xe0..=0xff => stack.push_number(marker.cast_signed().into()),
            NIL => stack.push_nil(),
            0xc2 | 0xc3 => stack.push_boolean(marker == 0xc3),
            0xca | 0xcb => stack.push_number(read_float(self.take(width))),
            0xcc..=0xcf => stack.push_number(read_unsigned(self.take(width)).cast_signed() as f64),
            0xd0..=0xd3 => stack.push_number(read_signed(self.take(width)) as f64),
            0xa0..=0xbf | 0xd9..=0xdb => {
                let len = self.len(marker);
                stack.push_string(self.take(len));
            }
            0x90..=0x9f | 0xdc | 0xdd => {
                let len = self.len(marker);
                push_grown_list(stack, if self.may_have_nil { 0 } else { len.min(RESERVED_MAX) });
                for position in 1..=len {
                    self.value(depth + 1);
                    stack.set_item(-2, position as i32);
                }
            }
            0x80..=0x8f | 0xde | 0xdf => {
                let len = self.len(marker);
                // `pack` puts integer keys first. They go into the array if they find no room.
                let is_named = matches!(self.rest, [0xa0..=0xbf | 0xd9..=0xdb, ..]);
                stack.push_sized_table(0, if is_named { len.min(RESERVED_MAX) as i32 } else { 0 });
                for _ in 0..len {
                    self.value(depth + 1);
                    self.value(depth + 1);
                    stack.set_pair(-3);
                }
            }
            _ => stack.fail("Bad data format in input."),
        }
    }
}
