//! `cjson.encode`.

use std::ops::Range;

use super::{Fields, OUTPUT_CAPACITY, Shape, for_each_sorted};
use crate::options::{JSON_DEPTH_MAX, JsonOptions, Switch};
use crate::stack::{Stack, Value};

/// Whether each byte is escaped in a string.
const IS_ESCAPED: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0u8;
    while byte < 0x80 {
        table[byte as usize] = byte.is_ascii_control() || matches!(byte, b'"' | b'\\' | b'/');
        byte += 1;
    }
    table
};

/// The most decimal places for which a number is formatted with integer arithmetic.
const SHORT_PLACES_MAX: usize = 6;

pub(super) fn encode(stack: Stack<'_>) -> i32 {
    if stack.top() != 1 {
        stack.fail_argument(1, "encode", "expected 1 argument");
    }
    let mut encoder = Encoder {
        stack,
        options: stack.context().options.get().json,
        out: Vec::with_capacity(OUTPUT_CAPACITY),
        fields: Fields::default(),
    };
    encoder.value(1, 0);
    stack.push_string(&encoder.out);
    1
}

struct Encoder<'a> {
    stack: Stack<'a>,
    options: JsonOptions,
    out: Vec<u8>,
    fields: Fields<'a>,
}

impl Encoder<'_> {
    fn refuse(&self, index: i32, reason: &str) -> ! {
        self.stack.fail(format!("Cannot serialise {}: {reason}", self.stack.type_name(index)))
    }

    fn value(&mut self, index: i32, depth: usize) {
        match self.stack.get(index) {
            value if self.scalar(value) => {}
            Value::Number(_) => self.number(index),
            Value::Table => self.table(index, depth + 1),
            _ => self.refuse(index, "type not supported"),
        }
    }

    /// Writes a value. Returns false, and writes nothing, for a table or if it may be refused.
    fn scalar(&mut self, value: Value<'_>) -> bool {
        self.stack.check_buffer(self.out.len());
        match value {
            Value::Nil | Value::Null => self.out.extend(b"null"),
            Value::Boolean(true) => self.out.extend(b"true"),
            Value::Boolean(false) => self.out.extend(b"false"),
            Value::Number(number) if number.is_finite() => self.finite(number),
            Value::String(text) => self.string(text),
            _ => return false,
        }
        true
    }

    fn table(&mut self, table: i32, depth: usize) {
        if depth > self.options.encode_depth.min(JSON_DEPTH_MAX) {
            self.stack.fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        self.stack.poll();
        if let Some(fields) = self.fields.read(self.stack, table) {
            return self.record(table, fields, depth);
        }
        match self.array_len(table) {
            0 => self.object(table, depth),
            len => self.array(table, len, depth),
        }
    }

    /// Writes a table whose fields have been read.
    fn record(&mut self, table: i32, fields: Range<usize>, depth: usize) {
        for at in fields.clone() {
            let (name, value) = self.fields.0[at];
            self.out.push(if at == fields.start { b'{' } else { b',' });
            self.string(name);
            self.out.push(b':');
            if !self.scalar(value) {
                self.stack.push_field(table, name);
                self.value(self.stack.top(), depth);
                self.stack.pop(1);
            }
        }
        self.out.push(b'}');
        self.fields.0.truncate(fields.start);
    }

    /// Checks that a table is not too sparse. Returns 0 if it is an object.
    fn array_len(&self, table: i32) -> usize {
        let JsonOptions { sparse_convert, sparse_ratio, sparse_safe, .. } = self.options;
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
            _ if number.is_finite() => return self.finite(number),
            Switch::Off => self.refuse(index, "must not be NaN or Inf"),
            Switch::On => number.to_string().to_ascii_lowercase(),
            Switch::Null => "null".to_owned(),
        };
        self.out.extend(text.as_bytes());
    }

    fn finite(&mut self, number: f64) {
        let precision = self.options.precision;
        let Some((digits, places)) = short_decimal(number.abs(), precision) else {
            return self.out.extend(format_general(number, precision).as_bytes());
        };
        if number.is_sign_negative() {
            self.out.push(b'-');
        }
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(digits).as_bytes();
        let (whole, fraction) = digits.split_at(digits.len().saturating_sub(places));
        self.out.extend(if whole.is_empty() { b"0" } else { whole });
        if places > 0 {
            self.out.extend(&b".000000"[..=places - fraction.len()]);
            self.out.extend(fraction);
        }
    }

    fn string(&mut self, mut text: &[u8]) {
        self.out.push(b'"');
        while let Some(at) = text.iter().position(|&byte| IS_ESCAPED[usize::from(byte)]) {
            self.out.extend(&text[..at]);
            match text[at] {
                byte @ (b'"' | b'\\' | b'/') => self.out.extend([b'\\', byte]),
                8 => self.out.extend(b"\\b"),
                b'\t' => self.out.extend(b"\\t"),
                b'\n' => self.out.extend(b"\\n"),
                12 => self.out.extend(b"\\f"),
                b'\r' => self.out.extend(b"\\r"),
                byte => {
                    self.stack.check_buffer(self.out.len());
                    self.out.extend(format!("\\u{byte:04x}").as_bytes());
                }
            }
            text = &text[at + 1..];
        }
        self.out.extend(text);
        self.out.push(b'"');
    }
}

/// Returns the digits and the decimal places of a magnitude that `%g` writes without rounding and
/// without an exponent. A decimal of up to 15 digits survives the conversion to a double and back,
/// so one that converts to this double is the result.
fn short_decimal(magnitude: f64, precision: usize) -> Option<(i64, usize)> {
    if magnitude != 0.0 && magnitude < 1e-4 {
        return None;
    }
    let end = 10_i64.pow(precision as u32);
    let mut scale = 1.0;
    for places in 0..=SHORT_PLACES_MAX {
        let digits = (magnitude * scale + 0.5) as i64;
        if digits < end && digits as f64 / scale == magnitude {
            return Some((digits, places));
        }
        scale *= 10.0;
    }
    None
}

/// Formats a finite number like C's `%.{precision}g`.
fn format_general(number: f64, precision: usize) -> String {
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
