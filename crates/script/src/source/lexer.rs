//! Splits Lua source into tokens and pairs up brackets and blocks.
//!
//! It accepts any input in linear time. Reporting syntax errors is left to the compiler.

use std::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// An identifier or a keyword.
    Name,
    Number,
    Quoted,
    LongString,
    Symbol,
}

struct Token {
    kind: Kind,
    start: u32,
    end: u32,
    /// The other end of a bracket or block, or the token's own index.
    partner: u32,
    /// The token that opens the enclosing bracket or block.
    parent: Option<u32>,
}

/// The tokens of a source text. An index out of range reads as an empty symbol.
pub(super) struct Tokens<'a> {
    source: &'a [u8],
    tokens: Vec<Token>,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(source: &'a [u8]) -> Tokens<'a> {
        let mut tokens: Vec<Token> = Vec::new();
        let mut open = Vec::new();
        let mut end = 0;
        while end < source.len() {
            let start = end;
            let (kind, len) = scan(&source[start..]);
            end = source.len().min(start + len);
            let Some(kind) = kind else { continue };
            let (index, parent) = (tokens.len() as u32, open.last().copied());
            tokens.push(Token {
                kind,
                start: start as u32,
                end: end as u32,
                partner: index,
                parent,
            });
            match &source[start..end] {
                b"(" | b"[" | b"{" | b"function" | b"if" | b"do" | b"repeat" => open.push(index),
                b")" | b"]" | b"}" | b"end" | b"until" => {
                    let opener = open.pop().unwrap_or(index);
                    tokens[opener as usize].partner = index;
                    tokens[index as usize].partner = opener;
                }
                _ => {}
            }
        }
        Tokens { source, tokens }
    }

    pub(super) fn indexes(&self) -> Range<usize> {
        0..self.tokens.len()
    }

    pub(super) fn span(&self, at: usize) -> Range<usize> {
        self.tokens.get(at).map_or(0..0, |token| token.start as usize..token.end as usize)
    }

    pub(super) fn text(&self, at: usize) -> &'a [u8] {
        &self.source[self.span(at)]
    }

    /// The text of the token that is `distance` tokens before `at`.
    pub(super) fn before(&self, at: usize, distance: usize) -> &'a [u8] {
        self.text(at.wrapping_sub(distance))
    }

    /// Whether a line break separates the token from the one before it.
    pub(super) fn starts_line(&self, at: usize) -> bool {
        let gap = self.span(at.wrapping_sub(1)).end..self.span(at).start;
        self.source[gap].iter().any(|byte| matches!(byte, b'\n' | b'\r'))
    }

    pub(super) fn kind(&self, at: usize) -> Kind {
        self.tokens.get(at).map_or(Kind::Symbol, |token| token.kind)
    }

    pub(super) fn partner(&self, at: usize) -> usize {
        self.tokens.get(at).map_or(at, |token| token.partner as usize)
    }

    pub(super) fn parent(&self, at: usize) -> Option<usize> {
        Some(self.tokens.get(at)?.parent? as usize)
    }
}

/// Returns the kind and length of the first token. White space and comments have no kind.
fn scan(rest: &[u8]) -> (Option<Kind>, usize) {
    let run = |accepts: fn(u8) -> bool| rest.iter().take_while(|&&byte| accepts(byte)).count();
    match rest {
        [b' ' | b'\t'..=b'\r', ..] => (None, 1),
        [b'-', b'-', comment @ ..] => match long_bracket_len(comment) {
            Some(len) => (None, len + 2),
            None => (None, run(|byte| !matches!(byte, b'\n' | b'\r'))),
        },
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            (Some(Kind::Number), run(|byte| is_name_byte(byte) || byte == b'.'))
        }
        [first, ..] if is_name_byte(*first) => (Some(Kind::Name), run(is_name_byte)),
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while let Some(byte) = rest.get(at).filter(|&byte| byte != quote) {
                at += if *byte == b'\\' { 2 } else { 1 };
            }
            (Some(Kind::Quoted), at + 1)
        }
        [b'.', b'.', b'.', ..] => (Some(Kind::Symbol), 3),
        [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => (Some(Kind::Symbol), 2),
        _ => long_bracket_len(rest)
            .map_or((Some(Kind::Symbol), 1), |len| (Some(Kind::LongString), len)),
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// The length of a leading `[==[ ... ]==]`.
fn long_bracket_len(text: &[u8]) -> Option<usize> {
    let level_at = |at: usize, bracket: u8| {
        let rest = text[at..].strip_prefix(&[bracket])?;
        let level = rest.iter().take_while(|&&byte| byte == b'=').count();
        (rest.get(level) == Some(&bracket)).then_some(level)
    };
    let level = level_at(0, b'[')?;
    let close = (level + 2..text.len()).find(|&at| level_at(at, b']') == Some(level));
    Some(close.map_or(text.len(), |at| at + level + 2))
}
