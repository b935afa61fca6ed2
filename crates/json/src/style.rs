//! Lays out canonical text with the whitespace that a client asks for.

use crate::scan;

/// The options INDENT, NEWLINE and SPACE of JSON.GET.
#[derive(Clone, Copy, Default, Debug)]
pub struct Style<'s> {
    /// Starts a line once for each open container.
    pub indent: &'s [u8],
    /// Precedes each child, and the end of a container that has children.
    pub newline: &'s [u8],
    /// Follows the colon after a member name.
    pub space: &'s [u8],
}

impl Style<'_> {
    /// Whether it leaves text as it is.
    #[must_use]
    pub fn is_compact(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }

    /// The bytes that [`Style::write`] produces, in time linear in `text`.
    #[must_use]
    pub fn len_of(&self, text: &str) -> usize {
        let mut len = 0usize;
        self.lay_out(text, |piece, times| len = len.saturating_add(piece.len() * times));
        len
    }

    /// Passes the formatted form of canonical `text` to `out`, piece by piece.
    pub fn write(&self, text: &str, mut out: impl FnMut(&[u8])) {
        self.lay_out(text, |piece, times| {
            if !piece.is_empty() {
                (0..times).for_each(|_| out(piece));
            }
        });
    }

    /// Reports each piece of the output with the number of its repetitions.
    fn lay_out(&self, text: &str, mut emit: impl FnMut(&[u8], usize)) {
        let (text, mut at, mut written, mut depth) = (text.as_bytes(), 0, 0, 0);
        while let Some(&byte) = text.get(at) {
            at = if byte == b'"' { scan::string_end(text, at) } else { at + 1 };
            let end = match byte {
                b'[' | b'{' if matches!(text[at], b']' | b'}') => {
                    at += 1;
                    continue;
                }
                b'[' | b'{' => {
                    depth += 1;
                    at
                }
                b']' | b'}' => {
                    depth -= 1;
                    at - 1
                }
                b',' | b':' => at,
                _ => continue,
            };
            emit(&text[written..end], 1);
            written = end;
            if byte == b':' {
                emit(self.space, 1);
            } else {
                emit(self.newline, 1);
                emit(self.indent, depth);
            }
        }
        emit(&text[written..], 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_style_is_that_of_serde_json() {
        let style = Style { indent: b"  ", newline: b"\n", space: b" " };
        for text in ["1", "[]", r#""[,:""#, r#"{"a\":":[1,{},[[]],{"b":"}"}],"c":null}"#] {
            let mut out = Vec::new();
            style.write(text, |piece| out.extend_from_slice(piece));
            let model: serde_json::Value = serde_json::from_str(text).expect("valid JSON");
            assert_eq!(style.len_of(text), out.len());
            assert_eq!(String::from_utf8(out), Ok(format!("{model:#}")));
        }
    }
}
