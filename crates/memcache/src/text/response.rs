//! Encodes the responses of the classic text protocol.

use crate::format::Operation;
use crate::line::{NOT_NUMERIC, put_error, put_line};
use crate::numbers;
use crate::reply::{Item, Refusal, Reply};

/// Appends the one-line response to a request.
#[inline]
pub(crate) fn status(out: &mut Vec<u8>, operation: Operation, reply: &Reply<'_>) {
    let line: &[u8] = match reply {
        Reply::Error(error) => return put_error(out, error),
        Reply::Refused(Refusal::NotNumeric) => NOT_NUMERIC.as_bytes(),
        Reply::Refused(refusal) => refusal.name().as_bytes(),
        Reply::Done(item) => match operation {
            Operation::Store | Operation::Cas | Operation::Login => b"STORED",
            Operation::Delete => b"DELETED",
            Operation::Touch => b"TOUCHED",
            Operation::Increment | Operation::Decrement => item.value,
            Operation::ResetStats => b"RESET",
            _ => b"OK",
        },
    };
    put_line(out, line);
}

/// Appends one item of a retrieval.
#[inline]
pub(crate) fn value(out: &mut Vec<u8>, key: &[u8], item: &Item<'_>, cas: Option<u64>) {
    out.extend_from_slice(b"VALUE ");
    out.extend_from_slice(key);
    out.push(b' ');
    numbers::put(out, item.flags);
    if cas.is_some() {
        out.push(b' ');
        numbers::put(out, item.value.len() as u64);
    }
    numbers::put_line(out, b' ', cas.unwrap_or(item.value.len() as u64));
    put_line(out, item.value);
}

pub(crate) fn stats(out: &mut Vec<u8>, rows: &[(&str, String)]) {
    for (name, value) in rows {
        put_line(out, format!("STAT {name} {value}").as_bytes());
    }
    put_line(out, b"END");
}
