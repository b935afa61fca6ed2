//! Shows and reduces the stored size of a document.

use trefoil_document::LiveDocument;
use trefoil_store::types::document::{Cursor, Document, Name, Stamp};

use super::open::with_document;
use super::{BYTES_MAX, KEY, READING, WRITING, work};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES;
use crate::spec::{Access, Command, KeySpec, Spec};

pub(super) const COMPACT: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.compact",
        arity: 2,
        flags: WRITES,
        summary: "Replaces the stored updates of a document by its state, without deleted content.",
        args: &[KEY],
        ..WRITING
    },
    compact,
);

fn compact(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let document = call.txn.peek_elements::<Document>(&key)?;
    let plan = document.map(|it| (it.update_bytes(), it.plan_full_compaction()));
    let plan = plan.filter(|(update_bytes, plan)| *update_bytes > 0 || plan.removed.len() > 1);
    if let Some((_, plan)) = &plan {
        with_document(call, 1, |open| open.compact(plan))?;
    }
    call.out.integer(plan.is_some().into());
    Ok(())
}

pub(super) const REBUILD: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.rebuild",
        arity: 2,
        flags: WRITES,
        summary: "Replaces a document by a new one with the same content and no history.",
        args: &[KEY],
        ..WRITING
    },
    rebuild,
);

fn rebuild(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, author, generation) = (call.key(1), call.txn.random(), call.txn.new_generation());
    let document = call.txn.peek_elements::<Document>(&key)?.ok_or(CommandError::NoSuchKey)?;
    call.hold.reads(work(document.base_bytes() + document.update_bytes()))?;
    let mut elements = vec![(Name::Generation(generation).encode(), Vec::new())];
    for version in document.versions() {
        if let Name::Version(stamp, label) = version.name {
            let name = Name::Version(Stamp { generation, ..stamp }, label);
            elements.push((name.encode(), version.update.to_vec()));
        }
    }
    let content =
        with_document(call, 1, |open| open.admit_copies(4).and_then(|()| open.content()))?;
    let update = LiveDocument::new(author).restore(&content)?.update;
    let size = update.as_ref().map_or(0, Vec::len);
    let name = Name::Update(Stamp { counter: 1, author, generation });
    elements.extend(update.map(|update| (name.encode(), update)));
    call.txn.check_room(elements.iter().map(|(name, value)| name.len() + value.len()))?;

    let deadline = call.txn.peek(&key).and_then(|it| it.deadline);
    call.txn.delete(&key);
    let mut editor = call.txn.edit_elements::<Document>(&key)?;
    elements.iter().for_each(|(name, value)| editor.put(name, value));
    drop(editor);
    if deadline.is_some() {
        call.txn.set_deadline(&key, deadline);
    }
    call.txn.keyspace().large_documents().remove(key.bytes());
    call.out.integer(size as i64);
    Ok(())
}

pub(super) const INFO: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.info",
        arity: 2,
        keys: &[KeySpec::one(1, Access::Inspect)],
        summary: "Returns the stored size of a document, its limit and its generation.",
        complexity: "O(N) in the number of stored updates",
        args: &[KEY],
        ..READING
    },
    |call| {
        let key = call.key(1);
        let document = call.txn.elements::<Document>(&key)?.ok_or(CommandError::NoSuchKey)?;
        let start = Cursor::default();
        let (bases, updates): (Vec<_>, Vec<_>) =
            document.since(&start).partition(|chunk| matches!(chunk.name, Name::Base(_)));
        let fields = [
            ("size", document.base_bytes() + document.update_bytes()),
            ("bases", bases.len()),
            ("updates", updates.len()),
            ("versions", document.versions().count()),
            ("limit", BYTES_MAX),
        ];
        call.out.map(fields.len() + 1);
        for (name, value) in fields {
            call.out.bulk(name.as_bytes());
            call.out.integer(value as i64);
        }
        let generation = document.generations().next().map(|it| it.to_string());
        call.out.bulk(b"generation");
        call.out.bulk(generation.unwrap_or_default().as_bytes());
        Ok(())
    },
);
