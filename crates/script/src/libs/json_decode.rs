//! `cjson.decode`.
//!
//! A standard JSON parser would not do: cjson accepts strings that are not UTF-8 and numbers such
//! as `0x10` and `nan`, and scripts see its error messages.

use super::push_grown_list;
use crate::options::{JSON_DEPTH_MAX, JsonOptions, Switch};
use crate::stack::Stack;

/// The first elements of a container wait on the stack, so that its table is created with room for
/// them. Growing a table rehashes it at each power of two.
const STAGED_MAX: i32 = 16;

pub(super) fn decode(stack: Stack<'_>) -> i32 {
    if stack.top() != 1 {
        stack.fail_argument(1, "decode", "expected 1 argument");
    }
    let input = stack.check_string(1);
    if matches!(input, [0, _, ..] | [_, 0, ..]) {
        stack.fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let options = stack.context().options.get().json;
    let mut decoder =
        Decoder { stack, options, input, at: 0, token_start: 0, plain: None, text: Vec::new() };
    let first = decoder.token();
    decoder.value(first, 0);
    decoder.expect(Token::End, "the end");
    1
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    Symbol(u8),
    /// See [`Decoder::push_string`] for the contents.
    String,
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token {
    fn name(self) -> &'static str {
        match self {
            Token::Symbol(b'{') => "T_OBJ_BEGIN",
            Token::Symbol(b'}') => "T_OBJ_END",
            Token::Symbol(b'[') => "T_ARR_BEGIN",
            Token::Symbol(b']') => "T_ARR_END",
            Token::Symbol(b':') => "T_COLON",
            Token::Symbol(_) => "T_COMMA",
            Token::String => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(problem) => problem,
        }
    }
}

struct Decoder<'a> {
    stack: Stack<'a>,
    options: JsonOptions,
    input: &'a [u8],
    at: usize,
    token_start: usize,
    /// The last string, if it has no escapes.
    plain: Option<&'a [u8]>,
    /// The last string otherwise.
    text: Vec<u8>,
}

impl Decoder<'_> {
    fn unexpected(&self, token: Token, expected: &str) -> ! {
        let at = if matches!(token, Token::Invalid(_)) { self.at } else { self.token_start };
        self.stack.fail(format!(
            "Expected {expected} but found {} at character {}",
            token.name(),
            at + 1
        ))
    }

    fn expect(&mut self, wanted: Token, description: &str) {
        let token = self.token();
        if token != wanted {
            self.unexpected(token, description);
        }
    }

    fn value(&mut self, token: Token, depth: usize) {
        match token {
            Token::String => self.push_string(),
            Token::Number(number) => self.stack.push_number(number),
            Token::Boolean(value) => self.stack.push_boolean(value),
            Token::Null => self.stack.push_null(),
            Token::Symbol(b'[') => self.container(b']', depth + 1),
            Token::Symbol(b'{') => self.container(b'}', depth + 1),
            _ => self.unexpected(token, "value"),
        }
    }

    fn container(&mut self, close: u8, depth: usize) {
        if depth > self.options.decode_depth.min(JSON_DEPTH_MAX) {
            let at = self.at;
            self.stack
                .fail(format!("Found too many nested data structures ({depth}) at character {at}"));
        }
        let mut token = self.token();
        if token == Token::Symbol(close) {
            return self.stack.push_table(0);
        }
        for position in 1.. {
            match close {
                b']' => self.value(token, depth),
                _ => self.member(token, depth),
            }
            match position {
                ..STAGED_MAX => {}
                STAGED_MAX => self.gather(close, position),
                _ if close == b']' => self.stack.set_item(-2, position),
                _ => self.stack.set_pair(-3),
            }
            token = match self.token() {
                Token::Symbol(b',') => self.token(),
                Token::Symbol(symbol) if symbol == close && position < STAGED_MAX => {
                    return self.gather(close, position);
                }
                Token::Symbol(symbol) if symbol == close => return,
                other if close == b']' => self.unexpected(other, "comma or array end"),
                other => self.unexpected(other, "comma or object end"),
            };
        }
    }

    /// Pushes a key and its value.
    fn member(&mut self, key: Token, depth: usize) {
        if key != Token::String {
            self.unexpected(key, "object key string");
        }
        self.push_string();
        self.expect(Token::Symbol(b':'), "colon");
        let token = self.token();
        self.value(token, depth);
    }

    /// Pushes the contents of the last string token.
    fn push_string(&self) {
        self.stack.push_string(self.plain.unwrap_or(&self.text));
    }

    /// Replaces the top `count` items or members on the stack with a table of them.
    fn gather(&self, close: u8, count: i32) {
        let stack = self.stack;
        if close == b']' {
            push_grown_list(stack, count as usize);
            stack.insert(-count - 1);
            return (1..=count).rev().for_each(|position| stack.set_item(-position - 1, position));
        }
        stack.push_sized_table(0, count);
        let table = stack.top();
        let first = table - 2 * count;
        // In order, so that the last of two equal keys wins.
        for key in (first..table).step_by(2) {
            stack.push_copy(key);
            stack.push_copy(key + 1);
            stack.set_pair(table);
        }
        stack.insert(first);
        stack.set_top(first);
    }

    fn token(&mut self) -> Token {
        while matches!(self.input.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.token_start = self.at;
        let rest = &self.input[self.at..];
        let (token, len) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [symbol @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Symbol(*symbol), 1),
            [b'"', ..] => return self.string(),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            [first, ..] => match number(rest, self.options.decode_invalid) {
                Some((number, len)) => (Token::Number(number), len),
                None if matches!(first, b'+' | b'-' | b'0'..=b'9') => {
                    (Token::Invalid("invalid number"), 0)
                }
                None => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += len;
        token
    }

    fn string(&mut self) -> Token {
        self.text.clear();
        self.plain = None;
        self.at += 1;
        loop {
            let rest = &self.input[self.at..];
            let plain = rest.iter().take_while(|byte| !matches!(byte, 0 | b'"' | b'\\')).count();
            self.at += plain;
            if self.text.is_empty() && rest.get(plain) == Some(&b'"') {
                self.plain = Some(&rest[..plain]);
            } else {
                self.text.extend_from_slice(&rest[..plain]);
            }
            match &rest[plain..] {
                [b'"', ..] => {
                    self.at += 1;
                    return Token::String;
                }
                escape @ [b'\\', b'u', ..] => {
                    let Some(character) = unicode_escape(escape) else {
                        return Token::Invalid("invalid unicode escape code");
                    };
                    self.text.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += 6 * character.len_utf16();
                }
                [b'\\', rest @ ..] => {
                    let Some(index) =
                        b"\"\\/bfnrt".iter().position(|code| rest.first() == Some(code))
                    else {
                        return Token::Invalid("invalid escape code");
                    };
                    self.text.push(b"\"\\/\x08\x0c\n\r\t"[index]);
                    self.at += 2;
                }
                _ => return Token::Invalid("unexpected end of string"),
            }
        }
    }
}

/// Decodes a leading `\u` escape, or a surrogate pair of them.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit: u16, &digit| {
            Some((unit << 4) | char::from(digit).to_digit(16)? as u16)
        })
    });
    char::decode_utf16(units).next()?.ok()
}

/// Reads the longest prefix that is a number, and returns its value and length.
fn number(text: &[u8], extensions: Switch) -> Option<(f64, usize)> {
    let after_sign = |at: usize| at + usize::from(matches!(text.get(at), Some(b'+' | b'-')));
    let after_digits =
        |at: usize| at + text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let len = after_digits(0);
    if matches!(text[0], b'1'..=b'9')
        && len <= 15
        && !matches!(text.get(len), Some(b'.' | b'e' | b'E'))
    {
        let integer = text[..len].iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
        return Some((integer as f64, len));
    }
    let start = after_sign(0);
    let unsigned = &text[start..];
    let word = ["infinity", "inf", "nan"].into_iter().find(|word| {
        unsigned
            .get(..word.len())
            .is_some_and(|prefix| prefix.eq_ignore_ascii_case(word.as_bytes()))
    });
    let is_extension = text[0] == b'+'
        || word.is_some()
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..]);
    if text[0] == b'.' || (is_extension && extensions == Switch::Off) {
        return None;
    }
    if matches!(unsigned, [b'0', b'x' | b'X', digit, ..] if digit.is_ascii_hexdigit()) {
        let digits = unsigned[2..].iter().map_while(|&digit| char::from(digit).to_digit(16));
        let value = digits.clone().fold(0.0, |value, digit| value * 16.0 + f64::from(digit));
        return Some((if text[0] == b'-' { -value } else { value }, start + 2 + digits.count()));
    }
    let mut end = after_digits(start);
    if text.get(end) == Some(&b'.') {
        end = after_digits(end + 1);
    }
    if matches!(text.get(end), Some(b'e' | b'E'))
        && text.get(after_sign(end + 1)).is_some_and(u8::is_ascii_digit)
    {
        end = after_digits(after_sign(end + 1));
    }
    let end = word.map_or(end, |word| start + word.len());
    Some((str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}
