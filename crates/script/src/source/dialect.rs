//! Adapts Lua 5.1 source to LuaJIT, without changing line numbers.
//!
//! - Lua 5.1 ignores the backslash of an unknown escape such as `"\."`. LuaJIT rejects it.
//! - LuaJIT reads `1LL` and `1i` as FFI values. They are malformed numbers here.
//! - LuaJIT drops the caller's frame in `return redis.call(...)`, so an error would have no line
//!   number. Parentheses make it an ordinary call.
//! - LuaJIT has no implicit `arg` table in vararg functions.
//! - The length of a list with nils depends on the size of its array. Lua 5.1 allocates a slot for
//!   each item, so `#{1, nil, 3}` is 3, and `unpack({...})` returns all arguments up to a last one
//!   that is not nil. LuaJIT often allocates more.
//!
//! The functions that the new code calls are in `libs::standard`.

use std::collections::BTreeMap;
use std::ffi::CStr;

use super::check_len;
use super::lexer::{Kind, Tokens};

/// Lua 5.1 rounds up the size of a constructor with more items.
const LIST_ITEMS_MAX: usize = 16;

/// Checks Lua 5.1 source and returns it in LuaJIT's dialect. Errors begin with the chunk's `name`.
pub(crate) fn translate(source: &[u8], name: &CStr) -> Result<Vec<u8>, String> {
    check_len(source)?;
    adapt(source).map_err(|error| {
        format!("{}:{error}", name.to_string_lossy().trim_start_matches(['@', '=']))
    })
}

fn adapt(source: &[u8]) -> Result<Vec<u8>, String> {
    let tokens = Tokens::new(source);
    let mut edits = Edits::default();
    declare_arg_tables(&tokens, &mut edits);
    let mut out = Vec::with_capacity(source.len());
    let mut copied = 0;
    for at in tokens.indexes() {
        keep_callers_frame(&tokens, at, &mut edits);
        size_list_exactly(&tokens, at, &mut edits);
        let (span, text) = (tokens.span(at), tokens.text(at));
        out.extend_from_slice(&source[copied..span.start]);
        copied = span.end;
        match (edits.remove(&at), tokens.kind(at)) {
            (Some(replacement), _) => out.extend_from_slice(replacement.as_bytes()),
            (None, Kind::Quoted) => copy_quoted(text, &mut out),
            (None, Kind::Number) if text.iter().any(|byte| b"iIlL".contains(byte)) => {
                let line = source[..span.start].split(|&byte| byte == b'\n').count();
                return Err(format!("{line}: malformed number near '{}'", text.escape_ascii()));
            }
            (None, _) => out.extend_from_slice(text),
        }
    }
    out.extend_from_slice(&source[copied..]);
    Ok(out)
}

/// The new text of tokens, by their index.
type Edits = BTreeMap<usize, &'static str>;

/// Declares `arg` in the vararg functions that mention it. As in Lua 5.1, it is nil in a function
/// that uses `...` itself.
fn declare_arg_tables(tokens: &Tokens<'_>, edits: &mut Edits) {
    struct Function {
        end: usize,
        /// The parenthesis after `...` in its parameter list.
        parameters_end: Option<usize>,
        is_in_body: bool,
        uses_dots: bool,
    }
    let mut open: Vec<Function> = Vec::new();
    let mut last_mention = None;
    for at in tokens.indexes() {
        match (tokens.text(at), open.last_mut()) {
            (b"function", _) => open.push(Function {
                end: tokens.partner(at),
                parameters_end: None,
                is_in_body: false,
                uses_dots: false,
            }),
            (b")", Some(function)) if !function.is_in_body => {
                function.is_in_body = true;
                function.parameters_end = (tokens.before(at, 1) == b"...").then_some(at);
            }
            (b"...", Some(function)) => function.uses_dots |= function.is_in_body,
            (b"arg", _) if !matches!(tokens.before(at, 1), b"." | b":") => last_mention = Some(at),
            _ => {}
        }
        if let Some(function) = open.pop_if(|function| function.end == at)
            && let Some(close) = function.parameters_end.filter(|&it| Some(it) < last_mention)
        {
            let text = if function.uses_dots { ") local arg;" } else { ") local arg=__arg(...);" };
            edits.insert(close, text);
        }
    }
}

/// Makes an ordinary call of a returned call to a library function that can raise an error.
fn keep_callers_frame(tokens: &Tokens<'_>, at: usize, edits: &mut Edits) {
    if tokens.text(at) != b"return" {
        return;
    }
    let (open, start) = match (tokens.text(at + 1), tokens.text(at + 2), tokens.text(at + 3)) {
        (b"redis" | b"server" | b"bit", b".", _)
        | (b"cjson", b".", b"encode" | b"decode")
        | (b"cmsgpack" | b"struct", b".", b"pack") => (at + 4, "return("),
        // Parentheses would keep only the first result.
        (b"error" | b"assert", _, _) => (at + 2, "return __results("),
        _ => return,
    };
    let close = tokens.partner(open);
    if tokens.text(open) == b"(" && tokens.text(close) == b")" {
        edits.insert(at, start);
        edits.insert(close, "))");
    }
}

/// Builds a list that may contain nil with `__list`, which sizes it as Lua 5.1 does.
fn size_list_exactly(tokens: &Tokens<'_>, open: usize, edits: &mut Edits) {
    let close = tokens.partner(open);
    if tokens.text(open) != b"{" || tokens.text(close) != b"}" {
        return;
    }
    let (mut separators, mut may_have_hole, mut at) = (Vec::new(), false, open + 1);
    while at < close {
        match tokens.text(at) {
            b"=" => return,
            b"," | b";" => separators.push(at),
            b"true" | b"false" | b"function" => {}
            text => may_have_hole |= text == b"..." || tokens.kind(at) == Kind::Name,
        }
        at = tokens.partner(at).max(at) + 1;
    }
    let trailing = separators.pop_if(|at| *at + 1 == close);
    let last = trailing.unwrap_or(close) - 1;
    let may_expand = matches!(tokens.text(last), b"..." | b")" | b"}")
        || matches!(tokens.kind(last), Kind::Quoted | Kind::LongString);
    // Next to a line break, a parenthesis could either start a statement or continue a call.
    let is_ambiguous = tokens.text(close + 1) == b"("
        || (tokens.starts_line(open)
            && !matches!(tokens.before(open, 1), b"=" | b"," | b"(" | b"{" | b"return"));
    let is_list = (may_expand || !separators.is_empty()) && separators.len() < LIST_ITEMS_MAX;
    if may_have_hole && is_list && !is_ambiguous {
        edits.insert(open, "(__list(");
        edits.extend(separators.into_iter().map(|at| (at, ",")));
        edits.extend(trailing.map(|at| (at, "")));
        edits.insert(close, "))");
    }
}

fn copy_quoted(text: &[u8], out: &mut Vec<u8>) {
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        match if byte == b'\\' { bytes.next() } else { None } {
            Some(escaped) if b"abfnrtv\\\"'\r\n0123456789".contains(&escaped) => {
                out.extend([byte, escaped]);
            }
            Some(escaped) => out.push(escaped),
            None => out.push(byte),
        }
    }
}
