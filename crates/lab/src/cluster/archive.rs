//! Fetches a node's archives of truncated log tails, and their receipts, with REPLICATION commands.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result};

use super::views::{ask, value};
use crate::resp::Reply;

/// The most keys that a node reports of one archive.
const KEYS_MAX: usize = 10_000;

/// An archive and its receipt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Archive {
    pub(crate) id: String,
    pub(crate) receipt: Option<Receipt>,
    /// The archived strings: each key, with the last value that the archive has for it.
    pub(crate) writes: BTreeSet<(String, String)>,
    /// Whether the archive has more than [`KEYS_MAX`] keys, so that `writes` is incomplete.
    pub(crate) is_cut_short: bool,
}

/// The fields of a truncation receipt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Receipt {
    pub(crate) acks: String,
    /// The number of truncated records that had been acknowledged to clients.
    pub(crate) acknowledged: u64,
}

/// Fetches all archives of a node.
pub(crate) fn of_node(address: SocketAddr) -> Result<Vec<Archive>> {
    let list = ask(address, &["REPLICATION", "DIVERGED", "LIST"])?;
    let receipts = ask(address, &["REPLICATION", "RECEIPTS"])?;
    let count = KEYS_MAX.to_string();
    let mut archives = Vec::new();
    for row in list.elements() {
        let id = text(row, "id").context("an archive has no id")?;
        let diff = ask(address, &["REPLICATION", "DIVERGED", "DIFF", &id, &count])?;
        let keys = value(&diff, "keys").context("DIVERGED DIFF lists no keys")?;
        archives.push(Archive {
            receipt: receipt_of(&receipts, &id),
            writes: keys.elements().iter().filter_map(written).collect(),
            is_cut_short: number(&diff, "changes-left-off") > 0,
            id,
        });
    }
    Ok(archives)
}

fn text(row: &Reply, name: &str) -> Option<String> {
    value(row, name).and_then(Reply::text).map(str::to_owned)
}

/// Reads a numeric field. A missing or unknown value counts as 0.
fn number(row: &Reply, name: &str) -> u64 {
    let number = value(row, name).and_then(Reply::number);
    number.and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}

fn receipt_of(receipts: &Reply, id: &str) -> Option<Receipt> {
    let row = receipts.elements().iter().find(|row| text(row, "id").as_deref() == Some(id))?;
    Some(Receipt { acks: text(row, "acks")?, acknowledged: number(row, "acknowledged-records") })
}

/// The key and the archived value in a row of DIVERGED DIFF. Returns `None` for a deletion, a
/// collection, or a value that is too long to be shown. The workloads' strings need no escapes.
fn written(row: &Reply) -> Option<(String, String)> {
    let unquoted = |name| Some(text(row, name)?.strip_prefix('"')?.strip_suffix('"')?.to_owned());
    unquoted("key").zip(unquoted("lost"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_strings_count_as_archived_writes() {
        let row = |lost| {
            let words = ["key", r#""w:2:5""#, "lost", lost];
            Reply::Many(words.map(|word| Reply::Text(Some(word.to_owned()))).to_vec())
        };
        assert_eq!(written(&row(r#""2#5""#)), Some(("w:2:5".to_owned(), "2#5".to_owned())));
        assert_eq!(written(&row("")), None);
        assert_eq!(written(&row(r#""2#5"...(300 bytes)"#)), None);
    }

    #[test]
    fn a_receipt_is_found_by_its_archives_id() {
        let text = |text: &str| Reply::Text(Some(text.to_owned()));
        let row = [
            text("id"),
            text("3-5-6"),
            text("acks"),
            text("async"),
            text("acknowledged-records"),
            Reply::Number(2),
        ];
        let receipts = Reply::Many(vec![Reply::Many(row.to_vec())]);
        let receipt = Receipt { acks: "async".to_owned(), acknowledged: 2 };
        assert_eq!(receipt_of(&receipts, "3-5-6"), Some(receipt));
        assert_eq!(receipt_of(&receipts, "3-5-7"), None);
    }
}
