//! The syntax of configuration files: one directive a line, `#` comment lines, and Redis's quoting.
//!
//! A line of the form `name = value` uses PostgreSQL's quoting and comments instead.

mod assignment;

use trefoil_wire::resp::read_word;

/// A line that holds a directive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    /// The directive, in lower case.
    pub name: String,
    /// Its arguments, at least one.
    pub words: Vec<Vec<u8>>,
}

/// A syntax error in a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LineError {
    /// A quote is not closed, or the closing quote is not followed by white space.
    #[error("unbalanced quotes")]
    Quotes,
    /// A name without a value.
    #[error("a value is missing; write \"\" for an empty one")]
    NoValue,
    /// A `#` after a value. (In `user`, it starts a password hash.)
    #[error("a comment must be on its own line; quote a value that contains `#`")]
    Comment,
    /// Something other than a comment follows the value in `name = value`.
    #[error("expected one value after `=`; put it in single quotes if it has spaces, `\"` or `#`")]
    Assignment,
}

/// Splits a file at LF, CRLF or CR, and drops a UTF-8 byte-order mark.
pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    text.split_inclusive(|&byte| byte == b'\n').flat_map(|line| {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        line.strip_suffix(b"\r").unwrap_or(line).split(|&byte| byte == b'\r')
    })
}

/// Parses a line. Returns `None` for a blank line or a comment, which may be in any encoding.
pub fn parse_line(line: &[u8]) -> Result<Option<Line>, LineError> {
    let line = str::from_utf8(line).map_or(line.trim_ascii(), |text| text.trim().as_bytes());
    if matches!(line, [] | [b'#', ..]) {
        return Ok(None);
    }
    let mut words = match assignment::split(line) {
        Some((name, rest)) => vec![name.to_vec(), assignment::value(rest)?],
        None => split(line)?,
    };
    let name = String::from_utf8_lossy(&words.remove(0)).to_ascii_lowercase();
    if words.is_empty() { Err(LineError::NoValue) } else { Ok(Some(Line { name, words })) }
}

/// Splits a line at white space. Words may be quoted: `"..."` with escapes, or `'...'` without.
fn split(mut rest: &[u8]) -> Result<Vec<Vec<u8>>, LineError> {
    let mut words: Vec<Vec<u8>> = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        let Some(&first) = rest.first() else { return Ok(words) };
        let (word, left) = match first {
            b'"' | b'\'' => {
                let mut word = Vec::new();
                let left = read_word(rest, &mut word).map_err(|_| LineError::Quotes)?;
                (word, left)
            }
            b'#' if words.len() > 1 && !words[0].eq_ignore_ascii_case(b"user") => {
                return Err(LineError::Comment);
            }
            // Unlike in an inline command, a quote inside a word is an ordinary character.
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                (rest[..end].to_vec(), &rest[end..])
            }
        };
        if left.first().is_some_and(|byte| !byte.is_ascii_whitespace()) {
            return Err(LineError::Quotes);
        }
        words.push(word);
        rest = left;
    }
}

/// Quotes a value, if necessary, so that [`parse_line`] reads it back unchanged.
pub(crate) fn quote(value: &[u8], several_words: bool) -> String {
    let plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\' | b'#');
    let words = value.split(|&byte| several_words && byte == b' ');
    if !value.starts_with(b"=")
        && words.clone().all(|word| !word.is_empty() && word.iter().all(plain))
    {
        return String::from_utf8_lossy(value).into_owned();
    }
    let mut quoted = String::from("\"");
    for &byte in value {
        match byte {
            b'"' | b'\\' => {
                quoted.push('\\');
                quoted.push(byte as char);
            }
            b' '..=b'~' => quoted.push(byte as char),
            _ => quoted.push_str(&format!("\\x{byte:02x}")),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(line: &str) -> Result<Option<(String, Vec<u8>)>, LineError> {
        Ok(parse_line(line.as_bytes())?.map(|line| (line.name, line.words.join(&b' '))))
    }

    #[test]
    fn lines_are_read_as_redis_reads_them() {
        let setting = |name: &str, value: &[u8]| Ok(Some((name.to_owned(), value.to_vec())));
        assert_eq!(value("  # a comment"), Ok(None));
        assert_eq!(value(""), Ok(None));
        assert_eq!(value("Port 7000"), setting("port", b"7000"));
        assert_eq!(value("save 3600 1  300 100"), setting("save", b"3600 1 300 100"));
        assert_eq!(value("save \"\""), setting("save", b""));
        assert_eq!(
            value(r#"requirepass "a \"b\" \x00\n""#),
            setting("requirepass", b"a \"b\" \0\n")
        );
        assert_eq!(value(r"requirepass 'a\'b\n'"), setting("requirepass", br"a'b\n"));
        assert_eq!(value("requirepass it's"), setting("requirepass", b"it's"));
        assert_eq!(value("port"), Err(LineError::NoValue));
        assert_eq!(value("port \"7000"), Err(LineError::Quotes));
        assert_eq!(value("port \"70\"00"), Err(LineError::Quotes));
    }

    #[test]
    fn assignments_are_read_as_postgresql_reads_them() {
        let setting = |name: &str, value: &[u8]| Ok(Some((name.to_owned(), value.to_vec())));
        for line in ["wal_level=replica", "wal_level =replica # why", "WAL_LEVEL= 'replica'#why"] {
            assert_eq!(value(line), setting("wal_level", b"replica"), "{line}");
        }
        assert_eq!(value(r"a = 'it''s \'#\101\n\\'"), setting("a", b"it's '#A\n\\"));
        assert_eq!(value("a = ''"), setting("a", b""));
        assert_eq!(value("a = 'open"), Err(LineError::Quotes));
        assert_eq!(value("wal_level = # why"), Err(LineError::NoValue));
        for line in ["a = b c", "a = \"b\"", "a = 'b' c", "requirepass = half#half"] {
            assert_eq!(value(line), Err(LineError::Assignment), "{line}");
        }
        // A Redis value may begin with an equals sign.
        assert_eq!(value("requirepass =abc"), setting("requirepass", b"=abc"));
        assert_eq!(value("requirepass ="), setting("requirepass", b"="));
    }

    #[test]
    fn any_text_survives_being_written_and_read() {
        for text in [&b""[..], b"plain", b"a b", b" a", b"#", b"\"\\'", b"\xff\0\n", b"a  b"] {
            let line = format!("requirepass {}", quote(text, false));
            assert_eq!(value(&line), Ok(Some(("requirepass".into(), text.to_vec()))));
        }
    }
}
