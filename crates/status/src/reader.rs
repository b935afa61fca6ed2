//! Decides which names of data a reader of reports may see, and removes the others.
//!
//! Nodes send each other complete reports, so the node that answers a client filters them: its own
//! for REPLICATION STATUS, and all that it has collected for HTTP. Alerts, incidents and the tools'
//! pages are computed from filtered reports, and so cannot name more.
//!
//! Invariant: filtering never changes the cluster's health. A row that can raise an alert stays,
//! with [`HIDDEN`] in place of its name. A new field that names data needs a rule in
//! [`Reader::filter_report`].

use trefoil_replica::health::Cause;
use trefoil_wire::resp::client::Value;

use crate::excerpt::unescape;
use crate::record::Record;

/// Stands for a name that the reader may not see.
pub const HIDDEN: &str = "(hidden)";
/// Starts the label that stands for a parameter's value.
pub(crate) const HIDDEN_VALUE: &str = "(hidden value ";

const DATABASES: u8 = 16;

/// The fields of INFO that have the paths and addresses in settings.
const INFO_SETTINGS: [&str; 3] = ["executable:", "config_file:", "listener"];
/// The field of INFO that can quote the keys of a Redis source.
const SOURCE_ERROR: &str = "source_error:";

/// A user's ACL rules.
pub trait Permissions {
    /// Whether the user may run all commands on all keys.
    fn is_unlimited(&self) -> bool;
    /// Whether the user may select the database and read the key.
    fn may_read_key(&self, db: u8, key: &[u8]) -> bool;
    /// Whether the user may run a command, which is spelled as in ACL rules.
    fn may_run_command(&self, command: &str) -> bool;
}

/// Whoever gets a report.
pub struct Reader<'a> {
    /// `None` may see no data.
    user: Option<&'a dyn Permissions>,
    /// The names and values of the parameters that have been hidden.
    parameters: Vec<(String, String)>,
}

impl<'a> Reader<'a> {
    /// A reader with a user's permissions.
    #[must_use]
    pub fn new(user: &'a dyn Permissions) -> Reader<'a> {
        Reader { user: Some(user), parameters: Vec::new() }
    }

    /// A reader who may see no data, whatever its user.
    #[must_use]
    pub fn without_data() -> Reader<'a> {
        Reader { user: None, parameters: Vec::new() }
    }

    /// Whether nothing is hidden from it.
    #[must_use]
    pub fn sees_all(&self) -> bool {
        self.user.is_some_and(Permissions::is_unlimited)
    }

    /// Whether it may see a key's name, and the key's fields, members and values.
    #[must_use]
    pub fn sees_key(&self, db: u8, key: &[u8]) -> bool {
        self.user.is_some_and(|it| it.is_unlimited() || it.may_read_key(db, key))
    }

    /// Like [`Reader::sees_key`], for a name in double quotes with escapes. The key may be in any
    /// database.
    #[must_use]
    pub fn sees_quoted_key(&self, quoted: &str) -> bool {
        let name = quoted.strip_prefix('"').and_then(|rest| Some(&rest[..closing_quote(rest)?]));
        let key = name.map(|name| unescape(&name.replace("\\\"", "\"")));
        key.is_some_and(|key| (0..DATABASES).all(|db| self.sees_key(db, &key)))
    }

    /// A key or a pattern of keys, or else [`HIDDEN`]. An empty name and `*` reveal nothing.
    #[must_use]
    pub fn name<'n>(&self, db: u8, name: &'n [u8]) -> &'n [u8] {
        let is_shown = matches!(name, b"" | b"*") || self.sees_key(db, name);
        if is_shown { name } else { HIDDEN.as_bytes() }
    }

    /// Whether it may see a message on the conflicts channel.
    #[must_use]
    pub fn sees_conflict_message(&self, message: &[u8]) -> bool {
        let after = |label: &'static [u8]| {
            let starts = (0..message.len()).filter(move |at| message[*at..].starts_with(label));
            starts.map(move |at| &message[at + label.len()..])
        };
        let number =
            |rest: &[u8]| str::from_utf8(rest.split(|it| *it == b' ').next()?).ok()?.parse().ok();
        let db = after(b" db=").next().and_then(number).unwrap_or(0);
        // The key ends the message, but both it and the field before it may contain the label.
        self.sees_all() || after(b" key=").all(|key| self.sees_key(db, key))
    }

    /// Filters the text of INFO.
    #[must_use]
    pub fn filter_info(&self, info: String) -> String {
        if self.sees_all() {
            return info;
        }
        let sees_settings = self.may_run("info");
        let filter = |line: &str| match line {
            _ if line.starts_with(SOURCE_ERROR) => self.without_quoted_names(line),
            _ if !sees_settings && INFO_SETTINGS.iter().any(|it| line.starts_with(it)) => {
                String::new()
            }
            _ => line.into(),
        };
        info.split_inclusive('\n').map(filter).collect()
    }

    /// Filters a reply of REPLICATION STATUS in RESP3.
    pub fn filter_report(&mut self, report: &mut Value) {
        if self.sees_all() {
            return;
        }
        for (list, name) in [("conflicts", "key"), ("home-waits", "prefix")] {
            retain(report, list, |row| self.sees_key(database(row), bytes(row, name)));
        }
        for row in rows(report, "cross-slot") {
            retain(row, "keys", |key| self.sees_key(0, key.as_bytes().unwrap_or_default()));
        }
        for row in rows(report, "receipts") {
            let text = |key: &Value| crate::record::text(key).unwrap_or_default();
            retain(row, "keys-named", |key| self.sees_quoted_key(&text(key)));
        }
        for (list, name) in
            [("duplicates", "key"), ("changes-slots", "match"), ("changes-slots", "into")]
        {
            for row in rows(report, list) {
                set(row, name, Value::bulk(self.name(database(row), bytes(row, name))));
            }
        }
        for row in rows(report, "problems") {
            if bytes(row, "cause") == Cause::SourceDown.name().as_bytes() {
                let text = self.without_quoted_names(&Record::new(row).text("text"));
                set(row, "text", Value::bulk(text));
            }
        }
        let info = self.filter_info(Record::new(report).text("info"));
        set(report, "info", Value::bulk(info));
        if !self.may_run("home|list") {
            self.hide_prefixes(rows(report, "homes"));
        }
        if !self.may_run("config|get") {
            self.hide_values(rows(report, "parameters"));
        }
    }

    fn may_run(&self, command: &str) -> bool {
        self.user.is_some_and(|it| it.may_run_command(command))
    }

    /// Gives each hidden rule an id that is the same in all regions that have this version of it.
    fn hide_prefixes(&self, rules: &mut [Value]) {
        let mut changes = Vec::new();
        for rule in rules {
            let prefix = bytes(rule, "prefix");
            if prefix.is_empty() || self.sees_key(database(rule), prefix) {
                continue;
            }
            let changed_ms = Record::new(rule).number("changed-ms").unwrap_or(0);
            let earlier = changes.iter().filter(|it| **it == changed_ms).count();
            changes.push(changed_ms);
            set(rule, "prefix", Value::bulk(HIDDEN));
            set(rule, "hidden-id", Value::bulk(format!("{changed_ms}-{earlier}")));
        }
    }

    /// Numbers each parameter's values, so that the reports of one reader can still be compared.
    /// The critical ones are policies, which the status states anyway.
    fn hide_values(&mut self, rows: &mut [Value]) {
        for row in rows.iter_mut().filter(|row| !Record::new(row).flag("critical")) {
            let seen = (Record::new(row).text("name"), Record::new(row).text("value"));
            if !self.parameters.contains(&seen) {
                self.parameters.push(seen.clone());
            }
            let values = self.parameters.iter().filter(|(name, _)| *name == seen.0);
            let number = values.take_while(|it| **it != seen).count() + 1;
            set(row, "value", Value::bulk(format!("{HIDDEN_VALUE}{number})")));
        }
    }

    /// Hides all that a text has in double quotes, except the keys that the reader may see.
    fn without_quoted_names(&self, mut text: &str) -> String {
        let mut filtered = String::new();
        while let Some(start) = text.find('"') {
            let len = closing_quote(&text[start + 1..]).map(|at| at + 2);
            let (quoted, rest) =
                text[start..].split_at(len.unwrap_or(text[start..].trim_end().len()));
            filtered.push_str(&text[..start]);
            filtered.push_str(if self.sees_quoted_key(quoted) { quoted } else { HIDDEN });
            text = rest;
        }
        filtered + text
    }
}

/// The position of the first double quote that is not escaped.
fn closing_quote(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    })
}

fn bytes<'v>(row: &'v Value, name: &str) -> &'v [u8] {
    Record::new(row).get(name).and_then(Value::as_bytes).unwrap_or_default()
}

/// A row that names no database counts as one of database 0.
fn database(row: &Value) -> u8 {
    Record::new(row).number("db").map_or(0, |db| u8::try_from(db).unwrap_or(u8::MAX))
}

fn field<'v>(map: &'v mut Value, name: &str) -> Option<&'v mut Value> {
    let Value::Map(pairs) = map else { return None };
    pairs.iter_mut().find(|(it, _)| it.as_bytes() == Some(name.as_bytes())).map(|(_, value)| value)
}

fn rows<'v>(map: &'v mut Value, name: &str) -> &'v mut [Value] {
    match field(map, name) {
        Some(Value::Array(rows)) => rows,
        _ => &mut [],
    }
}

fn retain(map: &mut Value, name: &str, is_kept: impl FnMut(&Value) -> bool) {
    if let Some(Value::Array(rows)) = field(map, name) {
        rows.retain(is_kept);
    }
}

fn set(map: &mut Value, name: &str, value: Value) {
    if let Some(old) = field(map, name) {
        *old = value;
    } else if let Value::Map(pairs) = map {
        pairs.push((Value::bulk(name), value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// May read the keys of database 0 that start with `app:`.
    struct Tenant {
        last_db: u8,
    }

    impl Permissions for Tenant {
        fn is_unlimited(&self) -> bool {
            false
        }

        fn may_read_key(&self, db: u8, key: &[u8]) -> bool {
            db <= self.last_db && key.starts_with(b"app:")
        }

        fn may_run_command(&self, _: &str) -> bool {
            false
        }
    }

    fn map<const N: usize>(fields: [(&str, Value); N]) -> Value {
        Value::Map(fields.into_iter().map(|(name, value)| (Value::bulk(name), value)).collect())
    }

    #[test]
    fn names_in_texts_are_found_despite_their_escapes() {
        let error = r#"cannot apply "app:\"a" "x\\" "y\"z" in 0: "cut"#;
        let problem =
            map([("cause", Value::bulk(Cause::SourceDown.name())), ("text", Value::bulk(error))]);
        let named = [r#""app:\x00"...(300 bytes)"#, r#""x\"app:""#, "app:"].map(Value::bulk);
        let receipt = |named: &[Value]| map([("keys-named", Value::Array(named.into()))]);
        let mut report = map([
            ("problems", Value::Array(vec![problem])),
            ("receipts", Value::Array(vec![receipt(&named)])),
            ("info", Value::bulk(format!("config_file:/x\r\nsource_error:{error}\r\na:1\r\n"))),
        ]);
        assert!(!Reader::new(&Tenant { last_db: 0 }).sees_quoted_key(r#""app:1""#));
        Reader::new(&Tenant { last_db: u8::MAX }).filter_report(&mut report);
        let error = r#"cannot apply "app:\"a" (hidden) (hidden) in 0: (hidden)"#;
        assert_eq!(Record::new(&rows(&mut report, "problems")[0]).text("text"), error);
        assert_eq!(Record::new(&report).text("info"), format!("source_error:{error}\r\na:1\r\n"));
        assert_eq!(rows(&mut report, "receipts"), [receipt(&named[..1])]);
    }

    #[test]
    fn a_field_cannot_pass_for_the_key_of_a_conflict() {
        for (end, is_seen) in [
            ("db=0 field=f key=app:1", true),
            ("db=1 field=f db=0 key=app:1", false),
            ("db=0 field=f key=app:1 key=other", false),
            ("db=0 field=f key=other key=app:1", false),
        ] {
            let message = format!("kept=eu lost=us {end}");
            let reader = Reader::new(&Tenant { last_db: 0 });
            assert_eq!(reader.sees_conflict_message(message.as_bytes()), is_seen, "{end}");
        }
    }
}
