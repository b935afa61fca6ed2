//! Gives conflict handlers the results of x86-64 on every processor, so that replicas agree.
//!
//! LuaJIT on ARM64 differs in two ways:
//!
//! - Converting a number that is out of range to an integer saturates. On x86-64 it gives the
//!   lowest integer. Wrappers convert the arguments of library functions, and the operands of
//!   [`ffi_numbers`], beforehand.
//! - It stores some numbers as 32-bit integers (dual-number mode), which have no negative zero, so
//!   `0 * -1` prints as `0` instead of `-0`. A hook turns them into doubles before each
//!   instruction. Rewriting the source instead would move the instruction limit.
//!
//! Scripts replicate their effects, so they keep their speed and only get `string.format` and `^`.
//!
//! Three differences are out of reach of LuaJIT's API. A bit operator converts the other operand of
//! an FFI number without a metamethod. The layout of a table, and so the length of one with holes,
//! depends on hashes. The hook and the wrappers themselves use stack and memory.

mod ffi_numbers;
mod pow;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use mlua::ffi;

use crate::convert::truncate;
use crate::stack::{GLOBALS, Native, REGISTRY, Stack, Value, native};

/// Whether this processor needs the adjustments. On x86-64 they change no result.
pub(crate) const IS_NEEDED: bool = !cfg!(target_arch = "x86_64");

/// The most registers that a Lua function has.
const REGISTERS_MAX: i32 = 250;
/// The size of LuaJIT's global state on x86-64, which the budget takes for the first long string.
const STATE_LEN: usize = 6_384;

/// Adjusts `string.format`.
pub(crate) fn adjust_format(stack: Stack<'_>) {
    wrap(stack, "string", "format", native!(format));
}

/// Adjusts everything that a handler can reach. The limits already stop `string.rep` and
/// `table.insert` if an argument is out of range.
pub(crate) fn adjust_handler(stack: Stack<'_>) {
    adjust_format(stack);
    for (library, name, wrapper) in [
        ("string", "byte", native!(|stack| with_integers(stack, 2..=3))),
        ("string", "char", native!(|stack| with_integers(stack, 1..=stack.top()))),
        ("string", "sub", native!(|stack| with_integers(stack, 2..=3))),
        ("table", "concat", native!(|stack| with_integers(stack, 3..=4))),
        ("table", "remove", native!(remove)),
        ("_G", "ipairs", native!(ipairs)),
        ("_G", "select", native!(|stack| with_integers(stack, 1..=1))),
        ("_G", "tonumber", native!(to_number)),
        ("_G", "unpack", native!(|stack| with_integers(stack, 2..=3))),
    ] {
        wrap(stack, library, name, wrapper);
    }
    for name in ["ceil", "floor", "max", "min"] {
        wrap(stack, "math", name, native!(with_doubles));
    }
    stack.push_native(native!(next_item), 0);
    stack.set_field(REGISTRY, ITERATOR);
    stack.context().budget.iter().for_each(|budget| budget.set_longest_string(STATE_LEN));
    stack.set_hook(widen_integers, 1);
}

fn wrap(stack: Stack<'_>, library: &str, name: &str, wrapper: Native) {
    stack.push_field(GLOBALS, library);
    let library = stack.top();
    stack.push_field(library, name);
    stack.push_native(wrapper, 1);
    stack.set_field(library, name);
    stack.pop(1);
}

/// In a hook, the stack holds the registers of the running function. All are converted, because
/// the three of a `for` loop must have one type.
unsafe extern "C-unwind" fn widen_integers(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua code runs only inside `Vm::enter`.
    let stack = unsafe { Stack::new(state) };
    stack.count_instructions(1);
    for index in 1..=stack.top().min(REGISTERS_MAX) {
        match stack.get(index) {
            Value::Number(number) => {
                stack.set_number(index, number);
                if number == 0.0 && number.is_sign_negative() {
                    parse_loop_bounds(stack, index);
                }
            }
            Value::String([b'-' | b' ' | b'\t'..=b'\r', ..]) => parse_loop_bounds(stack, index),
            Value::Other => ffi_numbers::adjust(stack, index),
            _ => {}
        }
    }
}

/// A `for` loop that is given a string converts all its three values to integers if it can. This
/// prevents that, if the register that may hold negative zero is the start or step of a loop.
fn parse_loop_bounds(stack: Stack<'_>, index: i32) {
    let first = match stack.variable_name(index) {
        Some(b"(for index)") => index,
        Some(b"(for step)") => index - 2,
        _ => return,
    };
    for index in first..first + 3 {
        if let Some(number) = stack.to_number(index) {
            stack.set_number(index, number);
        }
    }
}

fn to_i32(number: f64) -> i32 {
    i32::try_from(truncate(number)).unwrap_or(i32::MIN)
}

/// Converts a number for `%x`, and returns the signed integer with the same bits.
fn to_unsigned(number: f64) -> i64 {
    match truncate(number) {
        i64::MIN => truncate(number - u64::MAX as f64),
        integer => integer,
    }
}

/// Leaves an argument that is not a number for the library function to reject.
fn convert(stack: Stack<'_>, index: i32, to_integer: fn(f64) -> i64) {
    if let Some(number) = stack.to_number(index) {
        stack.set_number(index, to_integer(number) as f64);
    }
}

fn with_integers(stack: Stack<'_>, arguments: RangeInclusive<i32>) -> i32 {
    arguments.for_each(|index| convert(stack, index, |number| to_i32(number).into()));
    stack.call_wrapped()
}

/// Parses numeric strings as doubles, which keep the sign of zero.
fn with_doubles(stack: Stack<'_>) -> i32 {
    (1..=stack.top()).for_each(|index| stack.set_number(index, stack.check_number(index)));
    stack.call_wrapped()
}

fn format(stack: Stack<'_>) -> i32 {
    let (mut template, mut index) = (stack.check_string(1).iter(), 1);
    while template.any(|&byte| byte == b'%') {
        index += 1;
        match template.find(|&&byte| byte == b'%' || byte.is_ascii_alphabetic()) {
            Some(b'%') => index -= 1,
            Some(b'c') => convert(stack, index, |number| to_i32(number).into()),
            Some(b'd' | b'i') => convert(stack, index, truncate),
            Some(b'o' | b'u' | b'x' | b'X') => convert(stack, index, to_unsigned),
            _ => {}
        }
    }
    stack.call_wrapped()
}

/// Keeps the sign of `-0` in every base.
fn to_number(stack: Stack<'_>) -> i32 {
    let is_negative = match stack.get(1) {
        Value::String(text) => text.iter().find(|byte| byte.is_ascii_graphic()) == Some(&b'-'),
        value => matches!(value, Value::Number(number) if number.is_sign_negative()),
    };
    stack.call_wrapped();
    if is_negative && stack.get(-1) == Value::Number(0.0) {
        stack.push_number(-0.0);
    }
    1
}

/// The registry key of [`next_item`]. Creating it for each loop would count as allocation.
const ITERATOR: &str = "ipairs";

fn ipairs(stack: Stack<'_>) -> i32 {
    stack.check_table(1);
    stack.push_field(REGISTRY, ITERATOR);
    stack.push_copy(1);
    stack.push_number(0.0);
    3
}

fn next_item(stack: Stack<'_>) -> i32 {
    let position = to_i32(stack.check_number(2)).wrapping_add(1);
    stack.push_number(position.into());
    stack.push_item(1, position);
    if stack.get(-1) == Value::Nil { 0 } else { 2 }
}

/// LuaJIT's `table.remove` is bytecode that needs integers in its registers. This one counts the
/// same instructions, and like x86-64 keeps the fraction of a position while it shifts items.
fn remove(stack: Stack<'_>) -> i32 {
    stack.check_table(1);
    let len = stack.length(1) as f64;
    let given = (stack.get(2) != Value::Nil).then(|| stack.check_number(2));
    let mut position = given.unwrap_or(len);
    if !(1.0..=len).contains(&position) {
        stack.count_instructions(given.map_or(5, |position| 7 + usize::from(position >= 1.0)));
        return 0;
    }
    stack.count_instructions(if given.is_some() { 15 } else { 8 });
    stack.push_item(1, position as i32);
    while position + 1.0 <= len {
        position += 1.0;
        stack.count_instructions(4);
        stack.push_item(1, position as i32);
        stack.set_item(1, position as i32 - 1);
    }
    stack.push_nil();
    stack.set_item(1, len as i32);
    1
}
