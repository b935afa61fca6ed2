//! Changes JSON documents.

use trefoil_json::{Kind as JsonKind, Text, Value};

use crate::collection::LargeCollection;
use crate::key::Key;
use crate::kind::Kind;
use crate::record::Edit;
use crate::types::json::edit::{Operation, addressable_ancestor};
use crate::types::json::slot::Written;
use crate::types::json::{Change, Json, JsonEdit, JsonError, Plan};
use crate::types::{Elements, Registered};
use crate::varint;

use super::edit::Editor;
use super::{Txn, WrongType};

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
    pub fn edit_json(&mut self, key: &Key<'_>, edits: &[JsonEdit<'_>], plan: Plan) {
        // An increment needs an effect of its own, or a merge would mistake other edits of its
        // counter for the increment.
        let is_merged = self.keyspace.is_merged();
        let counts = |it: &JsonEdit<'_>| is_merged && matches!(it.change, Change::Increment { .. });
        for edits in edits.chunk_by(|a, b| !counts(a) && !counts(b)) {
            match Editor::open(self, *key, Kind::Other(Registered::Json)) {
                Ok(mut editor) if is_merged => editor.edit_and_sweep(edits),
                Ok(mut editor) => editor.edit_and_fold(edits, plan),
                Err(WrongType) => return,
            }
        }
    }
}

impl Editor<'_, '_> {
    /// Applies edits in multi-leader and leaderless modes, then removes hidden elements.
    fn edit_and_sweep(&mut self, edits: &[JsonEdit<'_>]) {
        edits.iter().for_each(|edit| self.edit_json(edit, false));
        let detached = self.txn.writer.staged.as_ref().map(|staged| staged.author.origin);
        let origin = detached.or_else(|| Some(self.txn.keyspace.crdt()?.own.origin()));
        if let Some(origin) = origin.filter(|_| self.is_changed) {
            self.apply_json(self.typed::<Json>().sweep(origin));
        }
    }

    /// Applies edits in single-leader mode, then folds them into the root value if the plan says
    /// so.
    fn edit_and_fold(&mut self, edits: &[JsonEdit<'_>], plan: Plan) {
        let rewritten = addressable_ancestor(edits);
        edits.iter().for_each(|edit| self.edit_json(edit, rewritten.is_none()));
        if !self.is_changed {
            return;
        }
        if let Some(path) = rewritten
            && let Some(value) = self.typed::<Json>().root().and_then(|root| root.at(path))
        {
            let change = Change::Set(&Text::of_value(value));
            self.edit_json(&JsonEdit { path, change }, true);
        }
        if plan.folds && self.typed::<Json>().element_count() > 1 {
            self.remove_oldest(1);
        }
    }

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
        self.apply_json(operations);
    }

    /// Like [`Editor::put_encoded`], but copies a large text only into the record.
    fn put_written(&mut self, name: &[u8], written: &Written) {
        let put = |value: &mut LargeCollection, _: &_| {
            let json = value.other_mut().downcast_mut::<Json>().expect("the editor holds JSON");
            (true, json.set(name, Some(written.clone())))
        };
        self.change(put, |edits| {
            Edit::encode_set(edits, |out| {
                varint::put_bytes(out, name);
                written.encode(out);
            });
        });
    }

    fn apply_json(&mut self, operations: Vec<Operation>) {
        for operation in operations {
            match operation {
                Operation::Put(name, value) => self.put_encoded(&name, &value),
                Operation::Write(name, written) => self.put_written(&name, &written),
                Operation::Remove(name) => _ = self.remove(&name),
                Operation::Add(name, by) => self.increase_element(&name, by),
                Operation::Announce(patch) => self.announce_encoded(&patch),
            }
        }
    }
}
