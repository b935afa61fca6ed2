//! `cjson.encode`.

use super::{Shape, for_each_sorted};
use crate::options::{JSON_DEPTH_MAX, JsonOptions, Switch};
use crate::stack::{Stack, Value};

pub(super) fn encode(stack: Stack<'_>) -> i32 {
    if stack.top() != 1 {
        stack.fail_argument(1, "encode", "expected 1 argument");
    }
    let mut encoder =
        Encoder { stack, options: stack.context().options.get().json, out: Vec::new() };
    encoder.value(1, 0);
    stack.push_string(&encoder.out);
    1
}

struct Encoder<'a> {
    stack: Stack<'a>,
    options: JsonOptions,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn refuse(&self, index: i32, reason: &str) -> ! {
        self.stack.fail(format!("Cannot serialise {}: {reason}", self.stack.type_name(index)))
    }

    fn value(&mut self, index: i32, depth: usize) {
        self.stack.check_buffer(self.out.len());
        match self.stack.get(index) {
            Value::Nil | Value::Null => self.out.extend(b"null"),
            Value::Boolean(true) => self.out.extend(b"true"),
            Value::Boolean(false) => self.out.extend(b"false"),
            Value::Number(_) => self.number(index),
            Value::String(text) => self.string(text),
            Value::Table => match self.array_len(index, depth + 1) {
                0 => self.object(index, depth + 1),
                len => self.array(index, len, depth + 1),
            },
            Value::Function | Value::Other => self.refuse(index, "type not supported"),
        }
    }

    /// Checks that a table can be encoded. Returns 0 if it is an object.
    fn array_len(&self, table: i32, depth: usize) -> usize {
        let JsonOptions { encode_depth, sparse_convert, sparse_ratio, sparse_safe, .. } =
            self.options;
        if depth > encode_depth.min(JSON_DEPTH_MAX) {
            self.stack.fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        self.stack.poll();
        let shape = Shape::of(self.stack, table);
        let len = shape.last_index.unwrap_or(0);
        if sparse_ratio == 0 || len <= sparse_safe.max(shape.count * sparse_ratio) {
            return len;
        }
        if sparse_convert == Switch::Off {
            self.refuse(table, "excessively sparse array");
        }
        0
    }

    fn array(&mut self, table: i32, len: usize, depth: usize) {
        for position in 1..=len as i32 {
            self.out.push(if position == 1 { b'[' } else { b',' });
            self.stack.push_item(table, position);
            self.value(self.stack.top(), depth);
            self.stack.pop(1);
        }
        self.out.push(b']');
    }

    fn object(&mut self, table: i32, depth: usize) {
        self.out.push(b'{');
        for_each_sorted(self.stack, table, |key, value| {
            match self.stack.get(key) {
                Value::String(name) => self.string(name),
                Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(key);
                    self.out.push(b'"');
                }
                _ => self.refuse(key, "table key must be a number or string"),
            }
            self.out.push(b':');
            self.value(value, depth);
            self.out.push(b',');
        });
        self.out.pop_if(|last| *last == b',');
        self.out.push(b'}');
    }

    fn number(&mut self, index: i32) {
        let number = self.stack.check_number(index);
        let text = match self.options.encode_invalid {
            _ if number.is_finite() => format_general(number, self.options.precision),
            Switch::Off => self.refuse(index, "must not be NaN or Inf"),
            Switch::On => number.to_string().to_ascii_lowercase(),
            Switch::Null => "null".to_owned(),
        };
        self.out.extend(text.as_bytes());
    }

    fn string(&mut self, text: &[u8]) {
        self.out.push(b'"');
        for &byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                8 => self.out.extend(b"\\b"),
                b'\t' => self.out.extend(b"\\t"),
                b'\n' => self.out.extend(b"\\n"),
                12 => self.out.extend(b"\\f"),
                b'\r' => self.out.extend(b"\\r"),
                _ if byte.is_ascii_control() => {
                    self.stack.check_buffer(self.out.len());
                    self.out.extend(format!("\\u{byte:04x}").as_bytes());
                }
                _ => self.out.push(byte),
            }
        }
        self.out.push(b'"');
    }
}

/// Formats a finite number like C's `%.{precision}g`.
fn format_general(number: f64, precision: usize) -> String {
    if number.fract() == 0.0 && number.abs() < 10_u64.pow(precision as u32) as f64 {
        return number.to_string();
    }
    let trim = |digits: &str| match digits.contains('.') {
        true => digits.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => digits.to_owned(),
    };
    let scientific = format!("{number:.*e}", precision - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..precision as i32).contains(&exponent) {
        trim(&format!("{number:.*}", (precision as i32 - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trim(mantissa))
    }
}
