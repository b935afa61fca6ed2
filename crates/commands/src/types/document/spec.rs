//! Documents as a registered data type. Redis has no such type, so it gets them as hashes.

use trefoil_store::Key;
use trefoil_store::record::Edits;
use trefoil_store::txn::{Txn, WrongType};
use trefoil_store::types::document::{Cursor, Document, Name};
use trefoil_store::types::{ElementEdit, Elements, Registered};

use super::feed;
use crate::call::DataHandler;
use crate::feed::{Described, Feed};
use crate::spec::Command;
use crate::types::{Blocking, Draw, Quoting, TypeSpec};

pub(in crate::types) struct DocumentSpec;

impl TypeSpec for DocumentSpec {
    fn commands(&self) -> &'static [&'static Command<DataHandler>] {
        super::COMMANDS
    }

    fn sample(&self, key: &str, word: &str, draw: Draw<'_>) -> String {
        match draw(16) {
            0..=3 => format!("DOC.APPEND {key} {word}"),
            4..=6 => format!("DOC.INSERT {key} {} {word}é", draw(3)),
            7..=9 => format!("DOC.DELETE {key} {} {}", draw(4), 1 + draw(6)),
            10 => format!("DOC.SET {key} a-{word}-b"),
            11 => format!("DOC.APPEND {key} {word} TEXT title"),
            12 | 13 => format!("DOC.COMPACT {key}"),
            14 => format!("DOC.VERSION SAVE {key} v{}", draw(3)),
            _ => format!("DOC.VERSION DELETE {key} v{}", draw(3)),
        }
    }

    fn encoding(&self) -> &'static str {
        "yjs"
    }

    fn blocking(&self) -> Option<Blocking> {
        Some(super::sync::BLOCKING)
    }

    /// The stored updates, because equal documents can encode to different states.
    fn digest(&self, value: &dyn Elements, mix: &mut dyn FnMut(&[u8])) {
        value.for_each(|name, value| {
            if let Some(update) = Registered::Document.display(name, value) {
                mix(&Registered::Document.label(name));
                mix(&update);
            }
        });
    }

    /// The copy is a new generation, so that editors of a replaced document do not write to it.
    fn restore(
        &self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        value: &dyn Elements,
    ) -> Result<(), WrongType> {
        let generation = txn.new_generation();
        let mut editor = txn.edit_elements::<Document>(key)?;
        let document: &Document = value.downcast().expect("the registry passes a document");
        document.copy_as(generation, |name, value| editor.put(name, value));
        Ok(())
    }

    fn digest_migrated(&self, value: &dyn Elements, mix: &mut dyn FnMut(&[u8])) {
        value.for_each(|name, value| {
            mix(name);
            mix(value);
        });
    }

    /// The generations stay, so that editors, their cursors and their tokens remain valid.
    fn restore_migrated(
        &self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        value: &dyn Elements,
    ) -> Result<(), WrongType> {
        let mut editor = txn.edit_elements::<Document>(key)?;
        value.for_each(|name, value| editor.put(name, value));
        Ok(())
    }

    /// The element joins the generation that `restore` gave the document.
    fn replay_field(
        &self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), WrongType> {
        let mut editor = txn.edit_elements::<Document>(key)?;
        let mut own = Name::decode(name).ok_or(WrongType)?;
        let (Name::Base(stamp) | Name::Update(stamp) | Name::Version(stamp, _)) = &mut own else {
            return Ok(());
        };
        stamp.generation = editor.view().generations().next().ok_or(WrongType)?;
        let is_valid = |value: &[u8]| {
            let update = Registered::Document.display(name, value);
            Registered::Document.is_element(name, value)
                && update.is_some_and(|update| trefoil_document::is_update(&update))
        };
        match value {
            Some(value) if is_valid(value) => editor.put(&own.encode(), value),
            Some(_) => return Err(WrongType),
            None => _ = editor.remove(&own.encode()),
        }
        Ok(())
    }

    fn accepts_as_hash(&self, value: &dyn Elements) -> bool {
        let (start, Some(document)) = (Cursor::default(), value.downcast::<Document>()) else {
            return false;
        };
        let mut chunks = document.since(&start).chain(document.versions());
        document.generations().next().is_some()
            && value.orphans().is_empty()
            && chunks.all(|chunk| trefoil_document::is_update(chunk.update))
    }

    fn feed_value(&self, value: &dyn Elements, out: &mut Feed<'_>) {
        feed::value(value.downcast().expect("the registry passes a document"), out);
    }

    fn feed_edits(&self, edits: Edits<'_>, is_merged: bool, out: &mut Feed<'_>) -> Described {
        feed::edits(edits, is_merged, out)
    }

    fn add_command(&self) -> &'static str {
        "DOC.APPLY"
    }

    fn describe(&self, key: &str, edit: ElementEdit<'_>, quoting: Quoting) -> Option<String> {
        let quoted = quoting.quoted;
        let (ElementEdit::Put(name, _) | ElementEdit::Remove(name)) = edit else { return None };
        Some(match (edit, Name::decode(name)?) {
            (ElementEdit::Put(_, update), Name::Update(_)) => {
                format!("DOC.APPLY {key} {}", quoted(update))
            }
            (ElementEdit::Put(..), Name::Base(_)) => format!("DOC.COMPACT {key}"),
            (ElementEdit::Put(..), Name::Generation(_)) => format!("create {key}"),
            (ElementEdit::Put(..), Name::Version(_, label)) => {
                format!("DOC.VERSION SAVE {key} {}", quoted(label))
            }
            (_, Name::Version(_, label)) => format!("DOC.VERSION DELETE {key} {}", quoted(label)),
            _ => return None,
        })
    }
}
