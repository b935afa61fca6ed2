//! Adapts Lua 5.1 source to LuaJIT, without changing line numbers.
//!
//! - Lua 5.1 ignores the backslash of an unknown escape such as `"\."`. LuaJIT rejects it.
//! - LuaJIT reads `1LL` and `1i` as FFI values. They are malformed numbers here.
//! - LuaJIT drops the caller's frame in `return redis.call(...)`, so an error would have no line
//!   number. Parentheses make it an ordinary call.

use std::ffi::CStr;

use super::check_len;
use super::lexer::{Kind, Tokens};

/// Checks Lua 5.1 source and returns it in LuaJIT's dialect. Errors begin with the chunk's `name`.
pub(crate) fn translate(source: &[u8], name: &CStr) -> Result<Vec<u8>, String> {
    check_len(source)?;
    adapt(source).map_err(|error| {
        format!("{}:{error}", name.to_string_lossy().trim_start_matches(['@', '=']))
    })
}

fn adapt(source: &[u8]) -> Result<Vec<u8>, String> {
    let tokens = Tokens::new(source);
    let mut out = Vec::with_capacity(source.len());
    let mut copied = 0;
    let mut call_ends = Vec::new();
    for at in tokens.indexes() {
        let (span, text) = (tokens.span(at), tokens.text(at));
        out.extend_from_slice(&source[copied..span.start]);
        copied = span.end;
        if let Some(end) = returned_call_end(&tokens, at) {
            out.push(b'(');
            call_ends.push(end);
        }
        match tokens.kind(at) {
            Kind::Quoted => copy_quoted(text, &mut out),
            Kind::Number if text.iter().any(|byte| b"iIlL".contains(byte)) => {
                let line = source[..span.start].split(|&byte| byte == b'\n').count();
                return Err(format!("{line}: malformed number near '{}'", text.escape_ascii()));
            }
            _ => out.extend_from_slice(text),
        }
        if call_ends.pop_if(|end| *end == at).is_some() {
            out.push(b')');
        }
    }
    out.extend_from_slice(&source[copied..]);
    Ok(out)
}

/// Finds the closing parenthesis of a returned call to a function that has a single result.
fn returned_call_end(tokens: &Tokens<'_>, at: usize) -> Option<usize> {
    if tokens.before(at, 1) != b"return" {
        return None;
    }
    let open = match (tokens.text(at), tokens.text(at + 1), tokens.text(at + 2)) {
        (b"redis" | b"server" | b"bit", b".", _)
        | (b"cjson", b".", b"encode" | b"decode")
        | (b"cmsgpack" | b"struct", b".", b"pack") => at + 3,
        _ => return None,
    };
    Some(tokens.partner(open)).filter(|&close| tokens.text(open) == b"(" && close > open)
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
