//! Changes JSON documents.

use trefoil_json::{Kind as JsonKind, Text, Value};

use crate::key::Key;
use crate::kind::Kind;
use crate::types::json::edit::{Operation, addressable_ancestor};
use crate::types::json::{Change, Json, JsonEdit, JsonError, Plan};
use crate::types::{Elements, Registered};

use super::Txn;
use super::edit::Editor;

impl Txn<'_> {
    /// Checks edits of a document, without changing anything.
    ///
    /// # Errors
    /// The key has another type, or the edits exceed a limit.
    pub fn plan_json(&mut self, key: &Key<'_>, edits: &[JsonEdit<'_>]) -> Result<Plan, JsonError> {
        let (is_merged, empty) = (self.keyspace.is_merged(), Json::default());
        let json = self.peek_elements(key).map_err(|_| JsonError::WrongType)?.unwrap_or(&empty);
        let plan = json.plan(edits, key.bytes().len(), is_merged)?;
        self.check_room([plan.logged]).map_err(|_| JsonError::TooLarge)?;
        Ok(plan)
    }

    /// Whether the command comes from a Redis source, whose result it must reproduce.
    #[must_use]
    pub fn replays_redis(&self) -> bool {
        self.writer.ignores_expiry
    }

    /// Makes planned edits in order. One whose path no longer exists does nothing.
    pub fn edit_json(&mut self, key: &Key<'_>, mut edits: &[JsonEdit<'_>], plan: Plan) {
        let rewritten = addressable_ancestor(edits).filter(|_| !self.keyspace.is_merged());
        while !edits.is_empty() {
            let Ok(mut editor) = Editor::open(self, *key, Kind::Other(Registered::Json)) else {
                return;
            };
            // An increment needs an effect of its own, or merges would take other edits of its counter for it.
            while let ([edit, rest @ ..], []) = (edits, &editor.added[..]) {
                let counts = editor.is_merged() && matches!(edit.change, Change::Increment { .. });
                if counts && editor.is_changed {
                    break;
                }
                editor.edit_json(edit, rewritten.is_none());
                edits = rest;
            }
            let root = editor.typed::<Json>().root().filter(|_| editor.is_changed);
            if let Some((path, value)) = rewritten.and_then(|path| Some((path, root?.at(path)?))) {
                let change = Change::Set(&Text::of_value(value));
                editor.edit_json(&JsonEdit { path, change }, true);
            }
            let json = editor.typed::<Json>();
            if plan.folds && json.element_count() > 1 && editor.is_changed {
                editor.remove_oldest(1);
            }
        }
    }
}

impl Editor<'_, '_> {
    fn edit_json(&mut self, edit: &JsonEdit<'_>, announces: bool) {
        // Taking an id begins a record, which must not stay empty.
        let kind = || Some(self.typed::<Json>().root()?.at(edit.path)?.kind());
        let inserts = match edit.change {
            Change::Insert(_, items) if kind() == Some(JsonKind::Array) => items.len() as u32,
            Change::Append(_) if kind() == Some(JsonKind::String) => 1,
            _ => 0,
        };
        let first = (inserts > 0).then(|| self.take_inserted(inserts));
        let mut operations = self.typed::<Json>().operations(edit, self.is_merged(), first);
        operations.retain(|it| announces || !matches!(it, Operation::Announce(_)));
        let crdt = self.txn.keyspace.crdt().filter(|_| !operations.is_empty());
        self.apply_json(operations);
        if let Some(origin) = crdt.map(|crdt| crdt.known().origin) {
            self.apply_json(self.typed::<Json>().sweep(origin));
        }
    }

    fn apply_json(&mut self, operations: Vec<Operation>) {
        for operation in operations {
            match operation {
                Operation::Put(name, value) => self.put_encoded(&name, &value),
                Operation::Remove(name) => _ = self.remove(&name),
                Operation::Add(name, by) => self.increase_element(&name, by),
                Operation::Announce(patch) => self.announce_encoded(&patch),
            }
        }
    }
}
