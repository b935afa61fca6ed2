//! Formats an archive as one equivalent command per effect.

use trefoil_commands::types::{Quoting, spec_of};
use trefoil_log::{Disk, DivergedName, DivergedReader};
use trefoil_store::Kind;
use trefoil_store::collection::{Content, split_positioned};
use trefoil_store::record::{Cause, Edit, Effect, Note};

use super::DivergedError;

/// The maximum number of bytes shown of a value.
pub(super) const SHOWN_MAX: usize = 256;

/// Formats the first `lines_max` changes of an archive.
pub fn show<D: Disk>(
    disk: &D,
    archive: &DivergedName,
    lines_max: usize,
) -> Result<Vec<String>, DivergedError> {
    let mut reader = DivergedReader::open(disk, archive)?;
    let mut lines = Vec::new();
    while let Some(run) = reader.next()? {
        for record in run.records() {
            let record = record?;
            let mut effects = record.effects;
            while !effects.is_empty() {
                if lines.len() == lines_max {
                    return Ok(lines);
                }
                let effect = Effect::decode(&mut effects)?;
                lines.push(format!("{} {} {}", record.lsn, record.hlc.millis(), line(&effect)));
            }
        }
    }
    Ok(lines)
}

/// Formats an effect as its table number and the equivalent command.
#[must_use]
pub fn line(effect: &Effect<'_>) -> String {
    describe(effect, |value| value)
}

/// Like [`line()`], for multi-leader and leaderless logs, whose list values start with a position.
#[must_use]
pub fn crdt_line(effect: &Effect<'_>) -> String {
    describe(effect, |element| split_positioned(element).1)
}

/// Extracts the value that clients see from a list element.
type ListValue = fn(&[u8]) -> &[u8];

fn describe(effect: &Effect<'_>, list_value: ListValue) -> String {
    let at = |table: u8, command: String| format!("[{table}] {command}");
    match *effect {
        Effect::PutString { table, key, value, deadline, .. } => {
            let until = deadline.map_or(String::new(), |ms| format!(" PXAT {ms}"));
            at(table, format!("SET {} {}{until}", quoted(key), quoted(value)))
        }
        Effect::PutCollection { table, key, content, deadline, .. } => {
            let until = deadline.map_or(String::new(), |ms| format!(" # until {ms}"));
            at(
                table,
                format!("{}{until} # replaces the whole value", added(key, content, list_value)),
            )
        }
        Effect::Extend { table, key, content } => at(table, added(key, content, list_value)),
        Effect::Edit { table, key, edits, .. } => {
            let mut text = String::new();
            for edit in edits.iter().map(|edit| with_list_value(edit, list_value)) {
                if text.len() > SHOWN_MAX {
                    text.push_str("; ...");
                    break;
                }
                let separator = if text.is_empty() { "" } else { "; " };
                text.push_str(&format!("{separator}{}", edited(edits.kind(), &quoted(key), edit)));
            }
            at(table, text)
        }
        Effect::Delete { table, key, cause } => {
            let why = match cause {
                Cause::Command => "",
                Cause::Expired => " # it had expired",
                Cause::Evicted => " # it was evicted",
            };
            at(table, format!("DEL {}{why}", quoted(key)))
        }
        Effect::SetDeadline { table, key, deadline: Some(ms) } => {
            at(table, format!("PEXPIREAT {} {ms}", quoted(key)))
        }
        Effect::SetDeadline { table, key, deadline: None } => {
            at(table, format!("PERSIST {}", quoted(key)))
        }
        Effect::Append { table, key, suffix, .. } => {
            at(table, format!("APPEND {} {}", quoted(key), quoted(suffix)))
        }
        Effect::SetRange { table, key, offset, bytes } => {
            at(table, format!("SETRANGE {} {offset} {}", quoted(key), quoted(bytes)))
        }
        Effect::RaiseRegisters { table, key, updates, .. } => at(
            table,
            format!("# PFADD {} raised {} registers", quoted(key), updates.iter().count()),
        ),
        Effect::Flush { table } => at(table, "FLUSHDB".to_string()),
        Effect::Swap { a, b } => format!("SWAPDB {a} {b}"),
        Effect::Note(note) => describe_note(&note),
    }
}

fn describe_note(note: &Note<'_>) -> String {
    match (note, note.key()) {
        (Note::Merged { dot, .. }, _) => {
            format!("# from another region: {} {}", dot.stamp.millis(), dot.origin.0)
        }
        (Note::Catalog { entries }, _) => {
            let names = entries.iter().map(|it| format!("{:?} {}", it.namespace, quoted(it.name)));
            format!("# catalog change: {}", names.collect::<Vec<_>>().join(", "))
        }
        (Note::Events(names), _) => {
            let (change, removal) = (names.change.as_bytes(), names.removal.as_bytes());
            format!(
                "# end of a command, with the events {} and {}",
                quoted(change),
                quoted(removal)
            )
        }
        (Note::Completed(it), _) => {
            format!("# forwarded: command {} of stream {}", it.number, it.stream)
        }
        (_, Some((table, key))) => format!("[{table}] # CRDT metadata for {}", quoted(key)),
        (_, None) => "# replication progress".to_string(),
    }
}

fn with_list_value(edit: Edit<'_>, list_value: ListValue) -> Edit<'_> {
    match edit {
        Edit::Append(element) => Edit::Append(list_value(element)),
        Edit::Insert(index, element) => Edit::Insert(index, list_value(element)),
        Edit::Replace(index, element) => Edit::Replace(index, list_value(element)),
        other => other,
    }
}

/// The command that adds these elements.
fn added(key: &[u8], content: Content<'_>, list_value: ListValue) -> String {
    let name = match content.kind() {
        Kind::String => "SET",
        Kind::List => "RPUSH",
        Kind::Set => "SADD",
        Kind::Hash => "HSET",
        Kind::SortedSet => "ZADD",
        Kind::Other(other) => spec_of(other).add_command(),
    };
    let mut text = format!("{name} {}", quoted(key));
    for word in content.words() {
        if text.len() > SHOWN_MAX {
            text.push_str(" ...");
            break;
        }
        let word = if content.kind() == Kind::List { list_value(&word) } else { &word[..] };
        text.push_str(&format!(" {}", quoted(word)));
    }
    text
}

/// The command that makes an edit. Redis has none that removes or inserts at an index.
fn edited(kind: Kind, key: &str, edit: Edit<'_>) -> String {
    if let Kind::Other(other) = kind {
        let quoting = Quoting { quoted, len_max: SHOWN_MAX };
        let command = edit.of_elements().and_then(|it| spec_of(other).describe(key, it, quoting));
        return command.unwrap_or_else(|| format!("update {key}"));
    }
    match edit {
        Edit::Append(value) => format!("RPUSH {key} {}", quoted(value)),
        Edit::Insert(0, value) => format!("LPUSH {key} {}", quoted(value)),
        Edit::Insert(index, value) => format!("insert {key} {index} {}", quoted(value)),
        Edit::Replace(index, value) => format!("LSET {key} {index} {}", quoted(value)),
        Edit::RemoveRange(0, count) => format!("LPOP {key} {count}"),
        Edit::RemoveRange(start, count) => format!("remove {key} {start} {count}"),
        Edit::Add(member) => format!("SADD {key} {}", quoted(member)),
        Edit::Set(field, value) => format!("HSET {key} {} {}", quoted(field), quoted(value)),
        Edit::SetUntil(field, value, ms) => {
            format!("HSETEX {key} PXAT {ms} FIELDS 1 {} {}", quoted(field), quoted(value))
        }
        Edit::Score(member, score) => format!("ZADD {key} {} {}", score.value(), quoted(member)),
        Edit::Remove(member) => format!("remove {key} {}", quoted(member)),
    }
}

/// Quotes bytes as redis-cli accepts them. Long values are truncated, with a note of their length.
pub(super) fn quoted(bytes: &[u8]) -> String {
    quoted_part(bytes, bytes.len() as u64)
}

/// Like `quoted`, for a prefix of a value that is `len` bytes long.
pub fn quoted_part(bytes: &[u8], len: u64) -> String {
    let shown = &bytes[..bytes.len().min(SHOWN_MAX)];
    let mut text = String::from("\"");
    for &byte in shown {
        match byte {
            b'"' | b'\\' => text.extend(['\\', byte as char]),
            b' '..=b'~' => text.push(byte as char),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text.push('"');
    if (shown.len() as u64) < len {
        text.push_str(&format!("...({len} bytes)"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_shown_as_the_commands_that_make_them() {
        let key = b"k".as_slice();
        let long = [b'v'; 300];
        for (effect, expected) in [
            (
                Effect::PutString {
                    table: 2,
                    key,
                    value: b"a\"\n",
                    deadline: Some(7),
                    raw: false,
                    creates: false,
                    item: None,
                },
                r#"[2] SET "k" "a\"\x0a" PXAT 7"#.to_string(),
            ),
            (
                Effect::PutString {
                    table: 0,
                    key,
                    value: &long,
                    deadline: None,
                    raw: true,
                    creates: false,
                    item: None,
                },
                format!("[0] SET \"k\" \"{}\"...(300 bytes)", "v".repeat(256)),
            ),
            (
                Effect::Delete { table: 0, key, cause: Cause::Expired },
                "[0] DEL \"k\" # it had expired".to_string(),
            ),
            (
                Effect::SetDeadline { table: 0, key, deadline: None },
                "[0] PERSIST \"k\"".to_string(),
            ),
            (
                Effect::SetRange { table: 0, key, offset: 3, bytes: b"x" },
                "[0] SETRANGE \"k\" 3 \"x\"".to_string(),
            ),
            (Effect::Swap { a: 1, b: 2 }, "SWAPDB 1 2".to_string()),
        ] {
            assert_eq!(line(&effect), expected);
        }
    }
}
