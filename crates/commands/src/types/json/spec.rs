//! JSON documents as a registered data type.

use trefoil_json::Value;
use trefoil_store::Key;
use trefoil_store::record::Edits;
use trefoil_store::txn::{Txn, WrongType};
use trefoil_store::types::json::{Json, Node, Patch};
use trefoil_store::types::{ElementEdit, Elements, Registered};

use super::{patches, rdb};
use crate::call::DataHandler;
use crate::feed::{Described, Detail, Feed};
use crate::rdb_format::input::Input;
use crate::spec::Command;
use crate::types::{Draw, Quoting, RdbVersion, RedisCommands, TypeSpec};

pub(in crate::types) struct JsonSpec;

fn root_of(value: &dyn Elements) -> Option<Node<'_>> {
    value.downcast::<Json>()?.root()
}

impl TypeSpec for JsonSpec {
    fn commands(&self) -> &'static [&'static Command<DataHandler>] {
        super::COMMANDS
    }

    /// Only a write of the root can create a key, so most samples write it or need it.
    fn sample(&self, key: &str, word: &str, draw: Draw<'_>) -> String {
        let whole =
            format!(r#"{{"n":1,"s":"","on":true,"list":[0,{{"n":2}}],"map":{{"a":"{word}"}}}}"#);
        let member = ["a", "b", "list"][draw(3) as usize];
        match draw(24) {
            0..=4 => format!("JSON.SET {key} $ {whole} NX"),
            5 => format!("JSON.SET {key} $ {whole}"),
            6 => format!(r#"JSON.SET {key} $ {{"n":0,"list":[],"map":{{}}}}"#),
            7 | 8 => format!(r#"JSON.SET {key} $.map.{member} "{word}""#),
            9 => format!(r#"JSON.SET {key} $.{member} [{{"n":0,"s":"{word}"}}]"#),
            10 => format!(r#"JSON.MERGE {key} $ {{"map":{{"a":null,"c":"{word}"}}}}"#),
            11 => format!("JSON.DEL {key} $..{member}"),
            12 | 13 => format!("JSON.NUMINCRBY {key} $..n {}", 1 + draw(9)),
            14 => format!("JSON.NUMINCRBY {key} $.n 0.25"),
            15 | 16 => format!(r#"JSON.ARRAPPEND {key} $.list "{word}" {{"n":0}}"#),
            17 => format!(r#"JSON.ARRINSERT {key} $.list 0 "{word}""#),
            18 => format!("JSON.ARRPOP {key} $.list {}", draw(3)),
            19 => format!("JSON.ARRTRIM {key} $.list 1 3"),
            20 => format!(r#"JSON.STRAPPEND {key} $..s "{word}""#),
            21 => format!("JSON.TOGGLE {key} $.on"),
            22 => format!("JSON.NUMMULTBY {key} $.n -1"),
            _ => format!("JSON.CLEAR {key} $.{}", ["map", "list", "n"][draw(3) as usize]),
        }
    }

    fn digest(&self, value: &dyn Elements, mix: &mut dyn FnMut(&[u8])) {
        mix(root_of(value).map(Value::text).unwrap_or_default().as_bytes());
    }

    fn restore(
        &self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        value: &dyn Elements,
    ) -> Result<(), WrongType> {
        let mut editor = txn.edit_elements::<Json>(key)?;
        value.for_each(|name, value| editor.put(name, value));
        Ok(())
    }

    fn claims_rdb(&self, form: u8, input: &Input<'_>) -> bool {
        rdb::claims(form, input)
    }

    fn read_rdb(&self, _: u8, input: &mut Input<'_>) -> Option<Box<dyn Elements>> {
        Some(Box::new(Json::new(&rdb::read(input)?)))
    }

    fn write_rdb(&self, value: &dyn Elements, _: RdbVersion, out: &mut Vec<u8>) -> bool {
        root_of(value).map(|root| rdb::write(out, &root.text())).is_some()
    }

    fn replicate(&self, key: &[u8], edits: Edits<'_>, out: RedisCommands<'_>) {
        patches::replicate(key, edits, out);
    }

    fn feed_value(&self, value: &dyn Elements, out: &mut Feed<'_>) {
        if let Some(root) = root_of(value) {
            out.replace(&[("value", Detail::Bytes(root.text().as_bytes()))]);
        }
    }

    /// Only a single leader announces the paths of its edits.
    fn feed_edits(&self, edits: Edits<'_>, is_merged: bool, out: &mut Feed<'_>) -> Described {
        if is_merged {
            return Described::NeedsValue;
        }
        patches::feed(edits, out);
        Described::Fully
    }

    fn add_command(&self) -> &'static str {
        "JSON.SET"
    }

    /// A patch and its values are separate edits, so they take separate lines.
    fn describe(&self, key: &str, edit: ElementEdit<'_>, quoting: Quoting) -> Option<String> {
        let quoted = |path: &str| (quoting.quoted)(path.as_bytes());
        match edit {
            ElementEdit::Announce(patch) => Some(match Patch::decode(patch)? {
                Patch::Set(path) => format!("JSON.SET {key} {}", quoted(path)),
                Patch::Delete(path) => format!("JSON.DEL {key} {}", quoted(path)),
                Patch::Insert(path, at) => format!("JSON.ARRINSERT {key} {} {at}", quoted(path)),
                Patch::Append(path) => format!("JSON.STRAPPEND {key} {}", quoted(path)),
            }),
            ElementEdit::Put(name, value) => {
                Some(format!("  {}", (quoting.quoted)(&Registered::Json.display(name, value)?)))
            }
            ElementEdit::Remove(_) | ElementEdit::RemoveOldest(_) => None,
        }
    }
}
