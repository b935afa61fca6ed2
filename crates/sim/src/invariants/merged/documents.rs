//! P20: documents that are edited, compacted and deleted on all replicas.
//!
//! Each edit appends a unique word, and each operation reads the text first. The checks use only
//! those texts, so they do not depend on how a document is stored:
//!
//! * A word that a delete has seen is gone, and so is a word that was appended to such a text.
//! * A word stays, exactly once, unless a delete has seen a text that it was ever a part of.

use std::collections::BTreeSet;

use trefoil_node::node::Node;

use super::{Act, Operation, Violation, id_in};
use crate::data::document_text;
use crate::world::Coverage;

type Words = BTreeSet<usize>;

pub(super) fn check(
    replicas: &[&Node],
    operations: &[Operation],
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let read = |node: &&Node| document_text(&node.replica.keyspace, &operations[0].key);
    let texts: BTreeSet<_> = replicas.iter().map(read).collect();
    let [text] = Vec::from_iter(&texts)[..] else {
        return Err(("P10", format!("the replicas have the texts {texts:?}")));
    };
    if text.as_deref() == Some("") {
        return Err(("P20", "a deleted document is back without its text".to_owned()));
    }
    let words: Vec<usize> = words_of(text.as_deref().unwrap_or_default().as_bytes()).collect();
    let deletes = operations.iter().filter(|it| it.act == Act::Delete && it.has_survived);
    let deleted: Words = deletes.flat_map(seen_by).collect();
    let (gone, maybe_gone) =
        (reached_by_deletes(operations, false), reached_by_deletes(operations, true));
    for operation in operations.iter().filter(|it| it.act == Act::Append) {
        let (id, seen) = (operation.id, seen_by(operation));
        let count = words.iter().filter(|word| **word == id).count();
        let is_deleted = !seen.is_disjoint(&deleted);
        if is_deleted && !deleted.contains(&id) {
            coverage.note("merges: edits concurrent with a delete");
        }
        if count > 0 && is_deleted {
            return Err(("P20", format!("a deleted document is back with word {id}: {text:?}")));
        }
        let is_missing = count == 0 && operation.has_survived;
        if count > 1 || (is_missing && !maybe_gone.contains(&id)) {
            return Err(("P20", format!("word {id} occurs {count} times in {text:?}")));
        }
        coverage.note("document edits: checked");
        if is_missing && !gone.contains(&id) {
            coverage.note("document edits: excused, an operation without a reply may have seen it");
        }
    }
    Ok(())
}

/// The words of every text that shares a word with a deleted one. With `assumes_worst`, an
/// operation that has survived without a reply is taken to have seen all words.
fn reached_by_deletes(operations: &[Operation], assumes_worst: bool) -> Words {
    let seen = |it: &Operation| match assumes_worst && it.has_survived && it.reply.is_none() {
        true => operations.iter().map(|it| it.id).collect(),
        false => seen_by(it),
    };
    let deletes = operations.iter().filter(|it| it.act == Act::Delete && it.has_survived);
    let mut reached: Words = deletes.flat_map(seen).collect();
    let texts: Vec<Words> = operations.iter().map(seen).collect();
    while let Some(text) =
        texts.iter().find(|it| !it.is_disjoint(&reached) && !it.is_subset(&reached))
    {
        reached.extend(text);
    }
    reached
}

/// The words that an operation is known to have read, with the one that it appended.
fn seen_by(operation: &Operation) -> Words {
    let text = operation.reply.as_ref().and_then(|(_, reply)| reply.as_bytes());
    let own = (operation.act == Act::Append).then_some(operation.id);
    words_of(text.unwrap_or_default()).chain(own).collect()
}

fn words_of(text: &[u8]) -> impl Iterator<Item = usize> {
    text.split(|byte| *byte == b',').filter(|word| !word.is_empty()).map(id_in)
}
