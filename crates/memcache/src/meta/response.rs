//! Encodes the responses of the meta protocol.

use crate::line::{NOT_NUMERIC, Words, put_error, put_line};
use crate::numbers;
use crate::reply::{Item, Refusal, Reply, state};

/// Appends the response to the request line `request`, which the parser has accepted.
pub(crate) fn encode(out: &mut Vec<u8>, request: &[u8], reply: &Reply<'_>) {
    let mut flags = Words(request);
    let (name, key) = (flags.next().unwrap_or_default(), flags.next().unwrap_or_default());
    let has = |letter| flags.clone().any(|flag| flag[0] == letter);
    let is_read = matches!(name, b"mg" | b"me");
    let (code, item) = match reply {
        Reply::Error(error) => return put_error(out, error),
        Reply::Refused(Refusal::NotNumeric) => return put_line(out, NOT_NUMERIC.as_bytes()),
        Reply::Done(item) if name == b"me" => return debug(out, key, item),
        Reply::Done(_) if !is_read && has(b'q') => return,
        Reply::Refused(_) if is_read && has(b'q') => return,
        Reply::Done(item) if matches!(name, b"mg" | b"ma") && has(b'v') => (b"VA", *item),
        Reply::Done(item) => (b"HD", *item),
        Reply::Refused(_) if is_read => (b"EN", Item::default()),
        Reply::Refused(Refusal::NotFound) => (b"NF", Item::default()),
        Reply::Refused(Refusal::NotStored) => (b"NS", Item::default()),
        Reply::Refused(Refusal::Exists) => (b"EX", Item::default()),
    };
    let returned: &[u8] = match (name, reply) {
        (b"mg", Reply::Done(_)) => b"Okcfhlst",
        (b"ma", Reply::Done(_)) => b"Okct",
        (b"ms", _) => b"Okc",
        _ => b"Ok",
    };
    out.extend_from_slice(code);
    if code == b"VA" {
        out.push(b' ');
        numbers::put(out, item.value.len() as u64);
    }
    for flag in flags.clone().filter(|flag| returned.contains(&flag[0])) {
        put_flag(out, flag, key, &item);
        if flag[0] == b'k' && has(b'b') {
            out.extend_from_slice(b" b");
        }
    }
    for (bit, flag) in [(state::CLAIMED, b" Z"), (state::STALE, b" X"), (state::WON, b" W")] {
        if is_read && item.state & bit != 0 {
            out.extend_from_slice(flag);
        }
    }
    out.extend_from_slice(b"\r\n");
    if code == b"VA" {
        put_line(out, item.value);
    }
}

fn put_flag(out: &mut Vec<u8>, flag: &[u8], key: &[u8], item: &Item<'_>) {
    out.extend_from_slice(&[b' ', flag[0]]);
    match flag[0] {
        b'k' => out.extend_from_slice(key),
        b'c' => numbers::put(out, item.cas),
        b'f' => numbers::put(out, item.flags),
        b'h' => numbers::put(out, u64::from(item.state & state::FETCHED != 0)),
        b'l' => numbers::put(out, item.idle_seconds),
        b's' => numbers::put(out, item.len),
        b't' => out.extend_from_slice(itoa::Buffer::new().format(item.ttl).as_bytes()),
        _ => out.extend_from_slice(&flag[1..]),
    }
}

fn debug(out: &mut Vec<u8>, key: &[u8], item: &Item<'_>) {
    let Item { ttl, idle_seconds, cas, len, .. } = item;
    let fetch = if item.state & state::FETCHED == 0 { "no" } else { "yes" };
    out.extend_from_slice(b"ME ");
    out.extend_from_slice(key);
    let fields = format!(" exp={ttl} la={idle_seconds} cas={cas} fetch={fetch} cls=1 size={len}");
    put_line(out, fields.as_bytes());
}
