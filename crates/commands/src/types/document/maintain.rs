//! Shows and reduces the stored size of a document.

use trefoil_store::types::document::{Cursor, Document, Name};

use super::open::with_document;
use super::{KEY, READING, WRITING};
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

pub(super) const INFO: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.info",
        arity: 2,
        keys: &[KeySpec::one(1, Access::Inspect)],
        summary: "Returns the stored size of a document.",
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
        ];
        call.out.map(fields.len());
        for (name, value) in fields {
            call.out.bulk(name.as_bytes());
            call.out.integer(value as i64);
        }
        Ok(())
    },
);
