//! Translates command names between a client and its forwarding streams, for `rename-command`.

use memchr::memchr_iter;

use crate::table::{Names, TABLE};

/// Translates the name of the encoded command that starts at `start` and ends `out`.
pub(super) fn translate(out: &mut Vec<u8>, start: usize, from: Names, to: Names) {
    if TABLE.has_renames() {
        replace_name(out, start, |name| TABLE.translate(name, from, to));
    }
}

fn replace_name(
    out: &mut Vec<u8>,
    start: usize,
    new_name: impl FnOnce(&[u8]) -> Option<&'static [u8]>,
) -> Option<()> {
    // The command starts with `*COUNT\r\n$LENGTH\r\nNAME\r\n`.
    let mut line_ends = memchr_iter(b'\n', &out[start..]).map(|at| start + at + 1);
    let (length_at, name_at) = (line_ends.next()?, line_ends.next()?);
    let length: usize = std::str::from_utf8(&out[length_at + 1..name_at - 2]).ok()?.parse().ok()?;
    let name = new_name(&out[name_at..name_at + length])?;
    let bulk = [format!("${}\r\n", name.len()).as_bytes(), name].concat();
    out.splice(length_at..name_at + length, bulk);
    Some(())
}

#[cfg(test)]
mod tests {
    use trefoil_wire::resp::client::encode_command;

    use super::*;

    #[test]
    fn only_the_name_of_the_last_command_is_replaced() {
        let encode = |name: &[u8]| {
            let mut out = Vec::new();
            encode_command(&mut out, &[b"PING"]);
            let start = out.len();
            encode_command(&mut out, &[name, b"k\r\n", b"v"]);
            (out, start)
        };
        let (mut out, start) = encode(b"a long\r\nname");
        replace_name(&mut out, start, |name| (name == b"a long\r\nname").then_some(b"set"));
        assert_eq!(out, encode(b"set").0);
    }
}
