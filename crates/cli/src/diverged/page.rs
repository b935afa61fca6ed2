//! Formats archives, receipts and diffs for the terminal.

use trefoil_status::record::{Record, rows, text};
use trefoil_status::text::{acknowledged_records, bytes, utc};
use trefoil_wire::resp::client::Value;

use super::super::connection::AskError;
use super::super::paint::{Look, Tone, usual};
use super::Replies;

/// Formats a warning for each node whose query failed.
fn failures(all: &Replies, look: Look) -> String {
    let mut lines = String::new();
    for (queried, reply) in all {
        if let Err(AskError::Unreachable(why) | AskError::Refused(why)) = reply {
            let line = format!("{} is unreachable: {why}", queried.label);
            lines.push_str(&look.paint(Tone::Warning, &line));
            lines.push('\n');
        }
    }
    lines
}

fn answered(all: &Replies) -> impl Iterator<Item = (&String, Record<'_>)> {
    all.iter().flat_map(|(queried, reply)| {
        let rows = reply.as_ref().map(rows).unwrap_or_default();
        rows.into_iter().map(move |row| (&queried.label, row))
    })
}

fn counted(row: Record<'_>, name: &str) -> String {
    row.number(name).map_or("-".into(), |number| number.to_string())
}

fn acknowledged(row: Record<'_>) -> String {
    let counts = row.number("acknowledged-records").zip(row.number("records"));
    counts.map_or("-".into(), |(known, all)| acknowledged_records(known, all, row.flag("lossless")))
}

fn when(row: Record<'_>, name: &str) -> String {
    row.number(name).filter(|&ms| ms > 0).map_or("-".into(), utc)
}

fn promised(row: Record<'_>) -> String {
    match (row.said("acks"), row.said("ack-level")) {
        (Some(acks), _) if acks == "async" => acks,
        (Some(acks), Some(level)) => format!("{acks} {level}"),
        _ => "-".into(),
    }
}

/// Formats the table of archives.
pub(super) fn archives(all: &Replies, look: Look) -> String {
    let row = |(label, row): (&String, Record<'_>)| {
        [
            (Tone::Strong, row.text("id")),
            usual(label),
            usual(when(row, "cut-at-ms")),
            usual(counted(row, "epoch")),
            usual(counted(row, "records")),
            usual(acknowledged(row)),
            usual(counted(row, "keys")),
            usual(row.number("bytes").map_or("-".into(), bytes)),
            usual(promised(row)),
        ]
    };
    let rows: Vec<_> = answered(all).map(row).collect();
    let names =
        ["id", "on", "truncated", "epoch", "records", "acknowledged", "keys", "bytes", "acks"];
    let table = match rows.is_empty() {
        true => "no diverged archives\n".to_owned(),
        false => look.table(names, &rows),
    };
    table + &failures(all, look)
}

/// Formats the table of receipts, including those of dropped archives.
pub(super) fn receipts(all: &Replies, look: Look) -> String {
    let row = |(label, row): (&String, Record<'_>)| {
        let named = row.texts("keys-named");
        let mut keys = named.iter().take(3).cloned().collect::<Vec<_>>().join(" ");
        if row.number("keys").unwrap_or(0) > 3 {
            keys.push_str(" ...");
        }
        [
            (Tone::Strong, row.text("id")),
            usual(label),
            usual(when(row, "cut-at-ms")),
            usual(counted(row, "records")),
            usual(acknowledged(row)),
            usual(promised(row)),
            usual(counted(row, "keys")),
            usual(keys),
            usual(when(row, "dropped-at-ms")),
        ]
    };
    let rows: Vec<_> = answered(all).map(row).collect();
    let names = [
        "id",
        "on",
        "truncated",
        "records",
        "acknowledged",
        "acks",
        "keys",
        "sample keys",
        "dropped",
    ];
    let table = match rows.is_empty() {
        true => "no receipts: no diverged writes have been truncated\n".to_owned(),
        false => look.table(names, &rows),
    };
    table + &failures(all, look)
}

/// Formats the reply to REPLICATION DIVERGED SHOW, with readable timestamps.
pub(super) fn commands(reply: &Value) -> String {
    let lines = reply.as_elements().unwrap_or_default().iter().filter_map(text);
    let line = |line: String| {
        let mut words = line.splitn(3, ' ');
        let (lsn, ms, rest) = (words.next(), words.next(), words.next());
        match (lsn, ms.and_then(|ms| ms.parse().ok()), rest) {
            (Some(lsn), Some(ms), Some(rest)) => format!("{lsn}  {}  {rest}\n", utc(ms)),
            _ => format!("{line}\n"),
        }
    };
    lines.map(line).collect()
}

/// Formats a diff for each key: `-` marks the current value, and `+` the archived value that would
/// replace it.
pub(super) fn diff(reply: &Value, id: &str, holder: &str, look: Look) -> String {
    let record = Record::new(reply);
    let keys = record.records("keys");
    let count = |verdict: &str| keys.iter().filter(|row| row.text("apply") == verdict).count();
    let mut out = format!(
        "archive {id} on {holder}: {} keys; apply would write {}, {} were changed since, {} are the same\n",
        keys.len(),
        count("writes"),
        count("changed"),
        count("same"),
    );
    for row in &keys {
        out.push_str(&of_key(*row, look));
    }
    let (whole, left_off) = (record.number("whole-databases"), record.number("changes-left-off"));
    if let Some(whole) = whole.filter(|&count| count > 0) {
        out.push_str(&format!(
            "\n{whole} changes affect whole databases (FLUSHDB, SWAPDB) and are never reapplied\n"
        ));
    }
    if let Some(left) = left_off.filter(|&count| count > 0) {
        out.push_str(&format!(
            "\n{left} changes to other keys are not shown; raise --limit to see them\n"
        ));
    }
    out
}

fn of_key(row: Record<'_>, look: Look) -> String {
    let (tone, verdict) = match row.text("apply").as_str() {
        "writes" => (Tone::Good, "apply would write it"),
        "changed" => (Tone::Warning, "changed since: apply would skip it"),
        "same" => (Tone::Faint, "already has this value"),
        _ => (Tone::Faint, "expired, evicted or deleted: apply would skip it"),
    };
    let db = row.number("db").filter(|&db| db > 0).map_or(String::new(), |db| format!("db {db} "));
    let times = match row.number("changes") {
        Some(changes @ 2..) => format!("{changes} times, last "),
        _ => String::new(),
    };
    let head = format!("{db}{}", row.text("key"));
    let mut out = format!(
        "\n{}  {}  {}\n",
        look.paint(Tone::Strong, &head),
        look.paint(tone, verdict),
        look.paint(
            Tone::Faint,
            &format!("({times}in record {}, {})", counted(row, "last-lsn"), when(row, "last-ms"))
        ),
    );
    let parts = row.texts("lost-changes");
    let now = row.said("now");
    let lost = row.said("lost");
    if lost.is_some() && lost == now && row.text("apply") == "same" {
        out.push_str(&format!("    {}\n", lost.unwrap_or_default()));
        return out;
    }
    let now = now.unwrap_or_else(|| "(missing)".into());
    out.push_str(&format!("{}\n", look.paint(Tone::Bad, &format!("  - {now}"))));
    let lost = match (lost, parts.is_empty()) {
        (Some(lost), _) => vec![lost],
        (None, true) => vec!["(deleted)".to_owned()],
        (None, false) => parts,
    };
    for line in lost {
        out.push_str(&format!("{}\n", look.paint(Tone::Good, &format!("  + {line}"))));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::QueriedNode;
    use super::*;
    use crate::testing::{map, number, texts};

    fn key(key: &str, lost: &str, now: &str, apply: &str) -> Value {
        map([
            ("db", number(0)),
            ("key", crate::testing::text(key)),
            ("changes", number(2)),
            ("last-lsn", number(7)),
            ("last-ms", number(0)),
            ("lost", crate::testing::text(lost)),
            ("lost-changes", texts([])),
            ("now", crate::testing::text(now)),
            ("apply", crate::testing::text(apply)),
        ])
    }

    #[test]
    fn a_difference_reads_like_one() {
        let reply = map([
            ("whole-databases", number(1)),
            ("changes-left-off", number(0)),
            (
                "keys",
                Value::Array(vec![
                    key("\"a\"", "\"1\"", "", "writes"),
                    key("\"b\"", "", "\"2\"", "changed"),
                    key("\"c\"", "\"3\"", "\"3\"", "same"),
                ]),
            ),
        ]);
        let text = diff(&reply, "3-5-7", "h:1", Look::Plain);
        let expected = "\
archive 3-5-7 on h:1: 3 keys; apply would write 1, 1 were changed since, 1 are the same

\"a\"  apply would write it  (2 times, last in record 7, -)
  - (missing)
  + \"1\"

\"b\"  changed since: apply would skip it  (2 times, last in record 7, -)
  - \"2\"
  + (deleted)

\"c\"  already has this value  (2 times, last in record 7, -)
    \"3\"

1 changes affect whole databases (FLUSHDB, SWAPDB) and are never reapplied
";
        assert_eq!(text, expected);
    }

    #[test]
    fn empty_lists_and_unreachable_nodes_are_reported() {
        let all: Replies = vec![
            (QueriedNode::at("a:1"), Ok(Value::Array(vec![]))),
            (QueriedNode::at("b:1"), Err(AskError::Unreachable("connection refused".into()))),
        ];
        let expected = "no diverged archives\nb:1 is unreachable: connection refused\n";
        assert_eq!(archives(&all, Look::Plain), expected);
        assert!(
            receipts(&all, Look::Plain)
                .starts_with("no receipts: no diverged writes have been truncated\n")
        );
    }

    #[test]
    fn a_receipt_shows_the_guarantee_in_effect() {
        let row = map([
            ("id", crate::testing::text("3-5-6")),
            ("cut-at-ms", number(1_000)),
            ("acks", crate::testing::text("semi-sync:1")),
            ("ack-level", crate::testing::text("flushed")),
            ("records", number(2)),
            ("acknowledged-records", number(1)),
            ("keys", number(4)),
            ("keys-named", texts(["\"a\"", "\"b\"", "\"c\"", "\"d\""])),
        ]);
        let text =
            receipts(&vec![(QueriedNode::at("a:1"), Ok(Value::Array(vec![row])))], Look::Plain);
        assert!(text.contains("1970-01-01 00:00:01 UTC") && text.contains("1 to 2"), "{text}");
        assert!(
            text.contains("semi-sync:1 flushed") && text.contains("\"a\" \"b\" \"c\" ..."),
            "{text}"
        );
    }

    #[test]
    fn changes_are_dated() {
        let reply = texts(["5 1000 [0] SET \"a b\" \"1\"", "odd"]);
        assert_eq!(commands(&reply), "5  1970-01-01 00:00:01 UTC  [0] SET \"a b\" \"1\"\nodd\n");
    }
}
