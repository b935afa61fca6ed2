//! Formats node ids, addresses, sizes, durations and dates for operators.

use jiff::Timestamp;
pub use trefoil_replica::health::{bytes, span};

/// The digits of a node id that are shown.
const SHOWN: usize = 8;
/// The digits of a whole id.
const DIGITS: usize = 32;

/// The first digits of a node id.
pub fn short(node: &str) -> &str {
    match node.is_ascii() && node.len() == DIGITS {
        true => &node[..SHOWN],
        false => node,
    }
}

/// Shortens all node ids in a text.
pub fn shortened(text: &str) -> String {
    replace_ids(text, |node| short(node).into())
}

/// Replaces each whole node id in a text.
pub fn replace_ids(text: &str, replacement: impl Fn(&str) -> String) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while !rest.is_empty() {
        let word = rest.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(rest.len());
        if word > 0 {
            match word {
                DIGITS => out.push_str(&replacement(&rest[..word])),
                _ => out.push_str(&rest[..word]),
            }
            rest = &rest[word..];
        } else {
            let other = rest.find(|c: char| c.is_ascii_hexdigit()).unwrap_or(rest.len());
            out.push_str(&rest[..other]);
            rest = &rest[other..];
        }
    }
    out
}

/// Splits an address to connect to, whose port therefore cannot be 0.
pub fn split_address(address: &str) -> Option<(&str, u16)> {
    trefoil_wire::address::split(address).filter(|&(_, port)| port > 0)
}

/// A number of nodes, with the noun.
pub fn node_count(count: u64) -> String {
    if count == 1 { "1 node".into() } else { format!("{count} nodes") }
}

/// How many of a receipt's `records` were acknowledged. Without a proof that there are no others,
/// the `known` ones are a lower bound.
pub fn acknowledged_records(known: u64, records: u64, is_lossless: bool) -> String {
    if is_lossless || known >= records {
        known.to_string()
    } else {
        format!("{known} to {records}")
    }
}

/// Formats a time given in Unix milliseconds as UTC.
pub fn utc(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.unwrap_or(Timestamp::MAX).strftime("%F %T UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_spans_are_rounded() {
        for (count, text) in [
            (0, "0 B"),
            (1_023, "1023 B"),
            (1_280, "1.3 KiB"),
            (100 << 20, "100.0 MiB"),
            (u64::MAX, "16777216.0 TiB"),
        ] {
            assert_eq!(bytes(count), text);
        }
        for (ms, text) in [
            (0, "0 ms"),
            (1_234, "1.2 s"),
            (59_999, "59 s"),
            (150_000, "2 min"),
            (7_260_000, "2 h 1 min"),
            (180_000_000, "2 d 2 h"),
        ] {
            assert_eq!(span(ms), text);
        }
    }

    #[test]
    fn an_address_to_connect_to_has_a_port() {
        assert_eq!(split_address("[::1]:2"), Some(("::1", 2)));
        assert_eq!(split_address("x:0"), None);
    }

    #[test]
    fn long_names_in_sentences_are_cut() {
        let name = format!("ab{}", "0".repeat(30));
        assert_eq!(
            shortened(&format!("node {name} leads, a bad egg")),
            "node ab000000 leads, a bad egg"
        );
        assert_eq!(shortened(""), "");
    }

    #[test]
    fn times_are_formatted_as_dates() {
        assert_eq!(utc(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(utc(951_782_399_000), "2000-02-28 23:59:59 UTC");
        assert_eq!(utc(951_782_400_000), "2000-02-29 00:00:00 UTC");
        assert_eq!(utc(1_735_689_599_999), "2024-12-31 23:59:59 UTC");
        assert!(utc(u64::MAX).starts_with("9999-"));
    }
}
