//! PostgreSQL's form of a configuration line: `name = 'value'  # comment`.

use super::LineError;

/// Returns the name and the text after `=`, if the line is an assignment.
pub(super) fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let (name, after) = line.split_at(line.iter().position(|byte| !is_name(byte))?);
    let rest = after.trim_ascii_start().strip_prefix(b"=")?;
    // In Redis's syntax, `requirepass =abc` sets a password that starts with `=`. No such
    // parameter has an underscore in its name.
    let is_assignment = after.starts_with(b"=")
        || rest.first().is_some_and(u8::is_ascii_whitespace)
        || name.contains(&b'_');
    (is_assignment && !name.is_empty()).then_some((name, rest.trim_ascii_start()))
}

/// Reads one bare or single-quoted value, which only a comment may follow.
pub(super) fn value(text: &[u8]) -> Result<Vec<u8>, LineError> {
    let (value, rest) = match text {
        [] | [b'#', ..] => return Err(LineError::NoValue),
        [b'\'', rest @ ..] => quoted(rest)?,
        _ => {
            let end = text.iter().position(u8::is_ascii_whitespace).unwrap_or(text.len());
            // PostgreSQL would end the value at `#`, which could shorten a password unnoticed.
            if text[..end].iter().any(|byte| matches!(byte, b'#' | b'"' | b'\'')) {
                return Err(LineError::Assignment);
            }
            (text[..end].to_vec(), &text[end..])
        }
    };
    match rest.trim_ascii_start() {
        [] | [b'#', ..] => Ok(value),
        _ => Err(LineError::Assignment),
    }
}

/// Returns the text up to the closing quote, and what follows it.
fn quoted(mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), LineError> {
    let mut value = Vec::new();
    loop {
        let (byte, length) = match *rest {
            [] => return Err(LineError::Quotes),
            [b'\'', b'\'', ..] => (b'\'', 2),
            [b'\'', ..] => return Ok((value, &rest[1..])),
            [b'\\', b'0'..=b'7', ..] => {
                let digits = rest[1..].iter().take(3).take_while(|it| matches!(it, b'0'..=b'7'));
                digits.fold((0, 1), |(byte, length), digit| (byte << 3 | (digit & 7), length + 1))
            }
            [b'\\', b'b', ..] => (8, 2),
            [b'\\', b'f', ..] => (12, 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', escaped, ..] => (escaped, 2),
            [byte, ..] => (byte, 1),
        };
        value.push(byte);
        rest = &rest[length..];
    }
}
