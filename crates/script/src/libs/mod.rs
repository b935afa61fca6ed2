//! The libraries that Redis adds to Lua, and the standard functions that it replaces.

mod json;
mod json_decode;
mod json_encode;
mod msgpack;
mod redis;
mod register;
mod standard;
mod structs;

use std::ops::Range;

use crate::stack::{GLOBALS, Stack, Value};

/// The initial capacity of a serializer's output, which most values do not outgrow.
const OUTPUT_CAPACITY: usize = 512;

/// The most [`Fields`]. They lie outside the Lua heap, where the memory limit does not count them.
const FIELDS_MAX: usize = 4_096;

pub(crate) fn install(stack: Stack<'_>, seed: u32, redis_version: &str) {
    redis::push_module(stack, redis_version);
    stack.set_field(GLOBALS, "redis");
    json::push_module(stack);
    stack.set_field(GLOBALS, "cjson");
    msgpack::push_module(stack);
    stack.set_field(GLOBALS, "cmsgpack");
    structs::push_module(stack);
    stack.set_field(GLOBALS, "struct");
    standard::install(stack, seed);
}

/// The keys of a table, as far as serializers care.
struct Shape {
    count: usize,
    /// The highest key, if all keys are positive integers.
    last_index: Option<usize>,
}

impl Shape {
    fn of(stack: Stack<'_>, table: i32) -> Shape {
        let mut shape = Shape { count: 0, last_index: Some(0) };
        stack.for_each(table, |key, _| {
            shape.count += 1;
            shape.last_index = match (stack.get(key), shape.last_index) {
                (Value::Number(key), Some(last)) if key >= 1.0 && key == f64::from(key as i32) => {
                    Some(last.max(key as usize))
                }
                _ => None,
            };
        });
        shape
    }
}

/// The fields of the nested tables that are being serialized, outermost first. Their strings stay
/// valid because no Lua code runs meanwhile.
#[derive(Default)]
struct Fields<'a>(Vec<(&'a [u8], Value<'a>)>);

impl<'a> Fields<'a> {
    /// Appends a table's fields in key order, and returns their positions. This reads the table
    /// once, which is much faster than [`Shape`] and [`for_each_sorted`], but needs a table that is
    /// not empty, has only strings as keys, and fits within [`FIELDS_MAX`].
    fn read(&mut self, stack: Stack<'a>, table: i32) -> Option<Range<usize>> {
        let start = self.0.len();
        let are_named = stack.all(table, |key, value| {
            let Value::String(name) = stack.get(key) else { return false };
            self.0.reserve(16);
            self.0.push((name, stack.get(value)));
            self.0.len() <= FIELDS_MAX
        });
        if !are_named || self.0.len() == start {
            self.0.truncate(start);
            return None;
        }
        self.0[start..].sort_unstable_by_key(|&(name, _)| name);
        Some(start..self.0.len())
    }
}

/// Pushes a table with the array slots that appending `len` items would give it. The length of a
/// table depends on their number once a script has made holes in it.
fn push_grown_list(stack: Stack<'_>, len: usize) {
    stack.push_table(if len == 0 { 0 } else { len.max(2).next_power_of_two() });
}

/// Like [`Stack::for_each`], in key order. LuaJIT's hash order differs between VMs, and scripts
/// rely on equal tables serializing to equal strings, for example as members of a set.
fn for_each_sorted(stack: Stack<'_>, table: i32, mut visit: impl FnMut(i32, i32)) {
    stack.push_table(0);
    let list = stack.top();
    let mut keys = Vec::new();
    stack.for_each(table, |key, _| {
        let position = keys.len() as i32 + 1;
        keys.push((stack.get(key), position));
        stack.push_copy(key);
        stack.set_item(list, position);
    });
    // The order is total, because NaN cannot be a key.
    keys.sort_unstable_by(|a, b| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal));
    for (_, position) in keys {
        stack.push_item(list, position);
        stack.push_copy(-1);
        stack.look_up(table);
        visit(list + 1, list + 2);
        stack.set_top(list);
    }
    stack.pop(1);
}

/// Reads a big-endian integer of up to 8 bytes. Longer input keeps its low 64 bits.
fn read_unsigned(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |value, &byte| (value << 8) | u64::from(byte))
}

fn read_signed(bytes: &[u8]) -> i64 {
    let unused_bits = 64 - 8 * bytes.len().clamp(1, 8);
    (read_unsigned(bytes) << unused_bits).cast_signed() >> unused_bits
}

/// Reads a big-endian float of 4 or 8 bytes.
fn read_float(bytes: &[u8]) -> f64 {
    match bytes.len() {
        4 => f32::from_bits(read_unsigned(bytes) as u32).into(),
        _ => f64::from_bits(read_unsigned(bytes)),
    }
}
