//! Formats events as JSON lines, without losing bytes and in the server's order of fields.

use std::fmt::Write as _;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use trefoil_server::terminal::needs_escape;
use trefoil_status::record::Record;
use trefoil_wire::resp::client::Value;

/// Returns one line for each event. The last one also has the cursor.
pub(super) fn format(events: &[Value], cursor: Option<&str>) -> String {
    let cursor = cursor.map(Value::bulk);
    let mut out = String::new();
    for (index, event) in events.iter().enumerate() {
        let mut fields = Record::new(event).fields();
        if index + 1 == events.len() {
            fields.extend(cursor.iter().map(|cursor| ("cursor".into(), cursor)));
        }
        out.push('{');
        for (index, (name, value)) in fields.iter().enumerate() {
            out.push_str(if index == 0 { "" } else { "," });
            push_string(&mut out, name);
            out.push(':');
            push_value(&mut out, value);
        }
        out.push_str("}\n");
    }
    out
}

fn push_value(out: &mut String, value: &Value) {
    if let Some(bytes) = value.as_bytes() {
        match str::from_utf8(bytes) {
            Ok(text) => push_string(out, text),
            Err(_) => _ = write!(out, r#"{{"base64":"{}"}}"#, Base64Display::new(bytes, &STANDARD)),
        }
    } else if let Some(elements) = value.as_elements() {
        out.push('[');
        for (index, element) in elements.iter().enumerate() {
            out.push_str(if index == 0 { "" } else { "," });
            push_value(out, element);
        }
        out.push(']');
    } else {
        _ = write!(out, "{}", crate::reply_json::json(value));
    }
}

/// Also escapes the characters that JSON allows but a terminal would interpret.
fn push_string(out: &mut String, text: &str) {
    out.push('"');
    let is_plain = |byte: u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
    let (plain, rest) =
        text.split_at(text.bytes().position(|it| !is_plain(it)).unwrap_or(text.len()));
    out.push_str(plain);
    for character in rest.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            _ if needs_escape(character) => _ = write!(out, "\\u{:04x}", u32::from(character)),
            _ => out.push(character),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{map, number, text};

    #[test]
    fn only_the_last_line_has_the_cursor() {
        let event = || map([("op", text("del")), ("db", number(3))]);
        let expected = "{\"op\":\"del\",\"db\":3}\n{\"op\":\"del\",\"db\":3,\"cursor\":\"c\"}\n";
        assert_eq!(format(&[event(), event()], Some("c")), expected);
        assert_eq!(format(&[], Some("c")), "");
    }

    #[test]
    fn any_bytes_survive_and_none_reaches_the_terminal() {
        let tricky = "\"\\\n\x1b\x7f\u{9b}\u{202e}é😀";
        let elements = Value::Array(vec![text(tricky), Value::Bulk(vec![0xff, 0])]);
        let line = format(&[map([("elements", elements)])], Some("c"));
        assert!(!line.trim_end().chars().any(needs_escape), "{line}");
        let parsed: serde_json::Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(parsed["elements"], serde_json::json!([tricky, {"base64": "/wA="}]));
    }
}
