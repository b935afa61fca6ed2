//! The `cjson` table and its settings.

use std::ops::RangeInclusive;

use super::{json_decode, json_encode};
use crate::options::{JsonOptions, Switch};
use crate::stack::{Stack, Value, native};

const INTEGER_MAX: usize = i32::MAX as usize;

pub(super) fn push_module(stack: Stack<'_>) {
    stack.push_module(&[
        ("encode", native!(json_encode::encode)),
        ("decode", native!(json_decode::decode)),
        ("encode_sparse_array", native!(sparse_array)),
        ("encode_max_depth", native!(|s| integer(s, 1, 1..=INTEGER_MAX, |o| &mut o.encode_depth))),
        ("decode_max_depth", native!(|s| integer(s, 1, 1..=INTEGER_MAX, |o| &mut o.decode_depth))),
        ("encode_number_precision", native!(|s| integer(s, 1, 1..=14, |o| &mut o.precision))),
        ("encode_invalid_numbers", native!(|s| switch(s, |o| &mut o.encode_invalid))),
        ("decode_invalid_numbers", native!(|s| switch(s, |o| &mut o.decode_invalid))),
        ("encode_keep_buffer", native!(|s| switch(s, |o| &mut o.keep_buffer))),
    ]);
    stack.push_null();
    stack.set_field(stack.top() - 1, "null");
}

fn sparse_array(stack: Stack<'_>) -> i32 {
    stack.set_top(3);
    switch(stack, |options| &mut options.sparse_convert)
        + integer(stack, 2, 0..=INTEGER_MAX, |options| &mut options.sparse_ratio)
        + integer(stack, 3, 0..=INTEGER_MAX, |options| &mut options.sparse_safe)
}

/// Stores `value` if there is one, and returns the setting.
fn update<T: Copy>(stack: Stack<'_>, value: Option<T>, field: fn(&mut JsonOptions) -> &mut T) -> T {
    let mut options = stack.context().options.get();
    let value = value.unwrap_or(*field(&mut options.json));
    *field(&mut options.json) = value;
    stack.context().options.set(options);
    value
}

fn integer(
    stack: Stack<'_>,
    index: i32,
    range: RangeInclusive<usize>,
    field: fn(&mut JsonOptions) -> &mut usize,
) -> i32 {
    let value = stack.optional_integer(index).map(|value| value as usize);
    if value.is_some_and(|value| !range.contains(&value)) {
        stack.fail(format!("expected integer between {} and {}", range.start(), range.end()));
    }
    stack.push_number(update(stack, value, field) as f64);
    1
}

fn switch(stack: Stack<'_>, field: fn(&mut JsonOptions) -> &mut Switch) -> i32 {
    let value = match stack.get(1) {
        Value::Nil => None,
        Value::Boolean(false) | Value::String(b"off") => Some(Switch::Off),
        Value::Boolean(true) | Value::String(b"on") => Some(Switch::On),
        Value::String(b"null") => Some(Switch::Null),
        _ => stack.fail("invalid option: expected a boolean, 'on' or 'off'"),
    };
    match update(stack, value, field) {
        Switch::Null => stack.push_string("null"),
        value => stack.push_boolean(value == Switch::On),
    }
    1
}
