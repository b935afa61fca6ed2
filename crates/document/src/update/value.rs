//! Shows the values of maps and arrays, which have been validated, as JSON or as text.

use super::input::{ARRAY, BYTES, Input, OBJECT, STRING};
use super::{BINARY, SUBDOCUMENT};
use crate::Error;

/// Appends a JSON string.
pub(crate) fn put_quoted(out: &mut String, text: &str) {
    out.push_str(&serde_json::to_string(text).unwrap_or_default());
}

/// Appends a wrapped value. Bytes become an array of numbers, and a subdocument its id.
pub(crate) fn put_json(out: &mut String, wrapped: &[u8]) {
    let _ = put_value(out, &mut Input::new(wrapped, usize::MAX));
}

fn put_value(out: &mut String, input: &mut Input<'_>) -> Result<(), Error> {
    let numbers = |bytes: &[u8]| serde_json::to_string(bytes).unwrap_or_default();
    match input.byte()? {
        120 => out.push_str("true"),
        121 => out.push_str("false"),
        122 => out.push_str(&i64::from_be_bytes(input.array()?).to_string()),
        123 => put_float(out, f64::from_be_bytes(input.array()?)),
        124 => put_float(out, f32::from_be_bytes(input.array()?).into()),
        125 => {
            let first = input.byte()?;
            let high = if first < 0x80 { 0 } else { input.number()? };
            out.extend((first & 0x40 != 0).then_some('-'));
            out.push_str(&(high << 6 | u64::from(first & 0x3f)).to_string());
        }
        STRING | SUBDOCUMENT => put_quoted(out, input.string()?),
        BYTES => out.push_str(&numbers(input.bytes()?)),
        BINARY => out.push_str(&numbers(input.rest)),
        tag @ (ARRAY | OBJECT) => {
            out.push(if tag == ARRAY { '[' } else { '{' });
            for at in 0..input.number()? {
                out.extend((at > 0).then_some(','));
                if tag == OBJECT {
                    put_quoted(out, input.string()?);
                    out.push(':');
                }
                put_value(out, input)?;
            }
            out.push(if tag == ARRAY { ']' } else { '}' });
        }
        _ => out.push_str("null"),
    }
    Ok(())
}

/// Yjs encodes integers beyond 31 bits, such as timestamps, as floats.
fn put_float(out: &mut String, number: f64) {
    let text = serde_json::Value::from(number).to_string();
    out.push_str(text.strip_suffix(".0").unwrap_or(&text));
}

/// Visits the strings in a wrapped value, without the names of members.
pub(crate) fn strings_of(wrapped: &[u8], visit: &mut dyn FnMut(&str)) {
    let _ = visit_strings(&mut Input::new(wrapped, usize::MAX), visit);
}

fn visit_strings(input: &mut Input<'_>, visit: &mut dyn FnMut(&str)) -> Result<(), Error> {
    if !matches!(input.rest, [STRING | ARRAY | OBJECT, ..]) {
        return input.value(0);
    }
    match input.byte()? {
        STRING => input.string().map(visit),
        tag => (0..input.number()?).try_for_each(|_| {
            if tag == OBJECT {
                input.string()?;
            }
            visit_strings(input, visit)
        }),
    }
}
