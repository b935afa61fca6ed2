//! Output that is safe to show on a terminal or to write to a line-oriented log.
//!
//! Names, paths and error texts can come from users or from other nodes. Escaping keeps them from
//! moving the cursor or forging a line.

use std::io::{self, Write as _};

/// Replaces control characters, including line breaks, with visible escapes such as `\u{1b}`.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Whether this is a control character, a Unicode line separator or a bidirectional override.
pub fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Prints to standard output. Unlike `println!`, this does not panic after a terminal hangup.
pub fn print_line(text: &str) {
    let _ = writeln!(io::stdout(), "{text}");
}

/// Prints an error to standard error.
pub fn print_error(text: &str) {
    let _ = io::stderr().write_all(error_text(text).as_bytes());
}

/// An error as it is printed. Further lines are indented, so that they cannot be mistaken for
/// separate messages.
pub(crate) fn error_text(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(escape).collect();
    format!("trefoil: {}\n", lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(escape("a\x1b[2J\r\n\u{9b}\u{202e}"), r"a\u{1b}[2J\r\n\u{9b}\u{202e}");
        assert_eq!(escape("zürich \"東京\""), "zürich \"東京\"");
    }
}
