//! Users' bytes as text that is safe in a page and on a terminal, and that can be typed back.
//!
//! Printable UTF-8 stays as it is. A backslash is doubled, and every other byte is `\xHH`.

use std::fmt::Write as _;

use serde::Serialize;
use trefoil_wire::resp::client::Value;

use crate::record::Record;

/// A name or value, or its start.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize)]
pub struct Excerpt {
    /// Escaped.
    pub text: String,
    /// The original is longer.
    pub cut: bool,
}

impl Excerpt {
    /// Reads the map with `text` and `cut` in a reply of INSPECT.
    #[must_use]
    pub fn of_field(row: Record<'_>, name: &str) -> Option<Excerpt> {
        let fields = Record::new(row.get(name).filter(|it| **it != Value::Null)?);
        let bytes = fields.get("text").and_then(Value::as_bytes).unwrap_or_default();
        Some(Excerpt { text: escape(bytes), cut: fields.flag("cut") })
    }
}

/// Whether a character has no shape, or changes the layout of the text around it.
fn is_invisible(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{feff}')
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
}

/// The text for any bytes.
#[must_use]
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let add_hex = |text: &mut String, bytes: &[u8]| {
        bytes.iter().for_each(|byte| _ = write!(text, "\\x{byte:02x}"));
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' => text.push_str("\\\\"),
                _ if is_invisible(character) => {
                    add_hex(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                _ => text.push(character),
            }
        }
        add_hex(&mut text, chunk.invalid());
    }
    text
}

/// The inverse of [`escape`]. A backslash that starts no escape stands for itself.
#[must_use]
pub fn unescape(text: &str) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (byte, len) = match rest {
            [] => return bytes,
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', b'x', high, low, ..] if let Some((high, low)) = digit(high).zip(digit(low)) => {
                ((high * 16 + low) as u8, 4)
            }
            [byte, ..] => (*byte, 1),
        };
        bytes.push(byte);
        rest = &rest[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_visible_and_can_be_typed_back() {
        for (bytes, text) in [
            ("zürich <b>".as_bytes(), "zürich <b>"),
            (b"\x1b[2J\n\xff\\x41", r"\x1b[2J\x0a\xff\\x41"),
            ("\u{202e}a\u{200b}".as_bytes(), r"\xe2\x80\xaea\xe2\x80\x8b"),
        ] {
            assert_eq!((escape(bytes).as_str(), &unescape(text)[..]), (text, bytes));
        }
        assert_eq!(unescape(r"App\Jobs\xyz\"), br"App\Jobs\xyz\");
    }
}
