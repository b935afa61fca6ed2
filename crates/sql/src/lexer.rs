//! Splits PostgreSQL's SQL into tokens.

use crate::error::{Error, Result, code, quoted};
use crate::limits::{PARAMETERS_MAX, TOKENS_MAX};

/// Longer names are truncated, as in PostgreSQL.
const NAME_BYTES_MAX: usize = 63;
const SYMBOLS: [&str; 19] = [
    "::", "<=", ">=", "<>", "!=", "||", "(", ")", ",", ";", ".", "*", "/", "%", "+", "-", "<", ">",
    "=",
];

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Token {
    /// A keyword or an unquoted name, in lower case.
    Word(String),
    /// A name in double quotes.
    Name(String),
    String(String),
    Number(String),
    /// `$1` is parameter 0.
    Parameter(usize),
    Symbol(&'static str),
}

impl Token {
    /// Whether this is the given keyword or symbol.
    pub(crate) fn is(&self, text: &str) -> bool {
        match self {
            Token::Word(word) => word == text,
            Token::Symbol(symbol) => *symbol == text,
            _ => false,
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Token::Word(text) | Token::Name(text) | Token::String(text) | Token::Number(text) => {
                text.clone()
            }
            Token::Parameter(index) => format!("${}", index + 1),
            Token::Symbol(symbol) => (*symbol).to_owned(),
        }
    }
}

/// Returns the tokens without comments and without `pg_catalog.` prefixes.
pub(crate) fn tokenize(sql: &str) -> Result<Vec<Token>> {
    let (mut tokens, mut rest) = (Vec::<Token>::new(), skip_blanks(sql)?);
    while !rest.is_empty() {
        let (token, after) = next(rest)?;
        if token.is(".") && tokens.last().is_some_and(|last| last.text() == "pg_catalog") {
            tokens.pop();
        } else if tokens.len() == TOKENS_MAX {
            return Err(Error::too_large("the query", TOKENS_MAX, "tokens"));
        } else {
            tokens.push(token);
        }
        rest = skip_blanks(after)?;
    }
    Ok(tokens)
}

/// The error for an unexpected token, or for the end of the statement.
pub(crate) fn unexpected(text: Option<&str>) -> Error {
    let place = text.map_or("end of input".into(), |text| format!("or near {}", quoted(text)));
    Error::new(code::SYNTAX, format!("syntax error or unsupported SQL at {place}"))
}

fn next(text: &str) -> Result<(Token, &str)> {
    let name = |name: &str| name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
    match text.as_bytes() {
        [b'\'', ..] => delimited(text, '\'').map(|(string, rest)| (Token::String(string), rest)),
        [b'"', ..] => delimited(text, '"').map(|(text, rest)| (Token::Name(name(&text)), rest)),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let (digits, rest) = text.split_at(number_length(text.as_bytes()));
            Ok((Token::Number(digits.to_owned()), rest))
        }
        [b'$', b'0'..=b'9', ..] => {
            let (digits, rest) = split_while(&text[1..], |c| c.is_ascii_digit());
            match digits.parse() {
                Ok(number @ 1..=PARAMETERS_MAX) => Ok((Token::Parameter(number - 1), rest)),
                _ => {
                    let message = format!("parameters are numbered from $1 to ${PARAMETERS_MAX}");
                    Err(Error::new(code::LIMIT, message))
                }
            }
        }
        _ if text.starts_with(|c: char| c.is_alphabetic() || c == '_') => {
            let (word, rest) = split_while(text, |c| c.is_alphanumeric() || c == '_' || c == '$');
            Ok((Token::Word(name(word).to_ascii_lowercase()), rest))
        }
        _ => match SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
            Some(symbol) => Ok((Token::Symbol(symbol), &text[symbol.len()..])),
            None => Err(unexpected(text.split_whitespace().next())),
        },
    }
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

/// Letters are included, so that `1x` is an invalid number and not a number with an alias.
fn number_length(bytes: &[u8]) -> usize {
    let belongs = |at: &usize| match bytes[*at] {
        b'+' | b'-' => bytes[at - 1].eq_ignore_ascii_case(&b'e'),
        byte => byte == b'.' || byte == b'_' || byte.is_ascii_alphanumeric(),
    };
    1 + (1..bytes.len()).take_while(belongs).count()
}

/// Reads quoted text, in which a doubled quote stands for one.
fn delimited(text: &str, quote: char) -> Result<(String, &str)> {
    let (mut content, mut rest) = (String::new(), &text[1..]);
    loop {
        let (part, after) = rest
            .split_once(quote)
            .ok_or_else(|| Error::new(code::SYNTAX, "unterminated quoted text"))?;
        content.push_str(part);
        let Some(after) = after.strip_prefix(quote) else { return Ok((content, after)) };
        content.push(quote);
        rest = after;
    }
}

fn skip_blanks(mut rest: &str) -> Result<&str> {
    loop {
        rest = rest.trim_start();
        if rest.starts_with("--") {
            rest = rest.split_once(['\n', '\r']).map_or("", |(_, after)| after);
        } else if rest.starts_with("/*") {
            rest = &rest[comment_length(rest.as_bytes())?..];
        } else {
            return Ok(rest);
        }
    }
}

/// Block comments nest.
fn comment_length(bytes: &[u8]) -> Result<usize> {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 {
        match bytes[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            [_, ..] => at += 1,
            [] => return Err(Error::new(code::SYNTAX, "unterminated /* comment")),
        }
    }
    Ok(at)
}
