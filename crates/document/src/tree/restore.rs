//! Edits a document until it has the content of a tree.
//!
//! Only what differs is changed, so cursors and concurrent edits elsewhere stay in place. Text is
//! compared by words. A shared type that both sides have is edited, and any other is replaced.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use similar::{Algorithm, DiffTag, capture_diff_slices};
use yrs::block::{ItemContent, Prelim, Unused};
use yrs::branch::{Branch, BranchPtr};
use yrs::types::{Delta, TypeRef};
use yrs::{Any, Array as _, ArrayRef, BranchID, Map as _, MapRef, Text as _, TextRef};
use yrs::{TransactionMut, WriteTxn as _};

use super::{Formats, Kind, Node, Shared, Tree};
use crate::Error;
use crate::diff::{SPLICES_MAX, TOKENS_MAX};
use crate::text::units;
use crate::update::{ANY, BINARY, SUBDOCUMENT};

/// A longer text is compared by lines, which bounds the memory of its tokens.
const WORDWISE_BYTES_MAX: usize = 1 << 20;

/// The unit in which sequences are compared.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Token<'t> {
    Word(&'t str),
    /// A shared type that both sequences have, perhaps with different content.
    Common(&'t BranchID),
    Other(&'t Node),
}

/// The tokens of a sequence, and the node that each comes from.
#[derive(Default)]
struct Sequence<'t> {
    tokens: Vec<(Token<'t>, &'t Formats)>,
    nodes: Vec<&'t Node>,
}

/// Replaces a range of the old tokens by a range of the new ones.
type Change = (Range<usize>, Range<usize>);

/// A new item, and the content of its shared type.
struct Item<'t>(ItemContent, Option<&'t Shared>);

impl Tree {
    /// Gives the transaction's document this content.
    pub(crate) fn restore(&self, txn: &mut TransactionMut<'_>) -> Result<(), Error> {
        let old = Tree::of(txn, None)?;
        for name in old.0.keys().chain(self.0.keys()).collect::<BTreeSet<_>>() {
            let root = txn.get_or_insert_text(Arc::clone(name));
            let root: &Branch = root.as_ref();
            restore(txn, root.into(), old.0.get(name), self.0.get(name));
        }
        drop(old);
        // Contradictory updates can leave a sequence in which yrs misplaces an insertion.
        if Tree::of(txn, None).as_ref() == Ok(self) { Ok(()) } else { Err(Error::Inconsistent) }
    }
}

fn restore(
    txn: &mut TransactionMut<'_>,
    at: BranchPtr,
    old: Option<&Shared>,
    new: Option<&Shared>,
) {
    let map = MapRef::from(at);
    for key in old.iter().flat_map(|old| old.entries.keys()) {
        if !new.is_some_and(|new| new.entries.contains_key(key)) {
            map.remove(txn, key);
        }
    }
    for (key, node) in new.iter().flat_map(|new| &new.entries) {
        let present = old.and_then(|old| old.entries.get(key));
        if !present.is_some_and(|present| edit_in_place(txn, present, node)) {
            map.insert(txn, Arc::clone(key), Item::of(node));
        }
    }
    if old.map(|it| &it.children) != new.map(|it| &it.children) {
        restore_sequence(txn, at, &Sequence::of(old, new), &Sequence::of(new, old));
    }
}

/// Returns false if the node has to be replaced.
fn edit_in_place(txn: &mut TransactionMut<'_>, old: &Node, new: &Node) -> bool {
    let pair = old.shared().zip(new.shared()).filter(|(old, new)| old.kind == new.kind);
    let Some((old, new)) = pair else { return old == new };
    let Some(branch) = old.id.get_branch(txn) else { return false };
    restore(txn, branch, Some(old), Some(new));
    true
}

fn restore_sequence<'t>(
    txn: &mut TransactionMut<'_>,
    at: BranchPtr,
    old: &Sequence<'t>,
    new: &Sequence<'t>,
) {
    let ends = (old.nodes.len()..old.nodes.len(), new.nodes.len()..new.nodes.len());
    let (mut delta, mut offset, mut done) = (Vec::new(), 0, (0, 0));
    for (deleted, inserted) in changes(old, new).into_iter().chain([ends]) {
        for (from, to) in (done.0..deleted.start).zip(done.1..) {
            if matches!(old.tokens[from].0, Token::Common(_)) {
                edit_in_place(txn, old.nodes[from], new.nodes[to]);
            }
        }
        let kept = old.units(done.0..deleted.start);
        (offset, done) = (offset + kept, (deleted.end, inserted.end));
        // A deletion in a delta skips values, and can change the formatting after it.
        if !deleted.is_empty() {
            ArrayRef::from(at).remove_range(txn, offset, old.units(deleted));
        }
        delta.push(Delta::Retain(kept, None));
        new.insert(inserted, &mut delta);
    }
    TextRef::from(at).apply_delta(txn, delta);
}

/// Compares the tokens if the limits allow it, and otherwise replaces all that differs.
fn changes<'t>(old: &Sequence<'t>, new: &Sequence<'t>) -> Vec<Change> {
    let start = old.tokens.iter().zip(&new.tokens).take_while(|(a, b)| a == b).count();
    let (old, new) = (&old.tokens[start..], &new.tokens[start..]);
    let suffix = old.iter().rev().zip(new.iter().rev()).take_while(|(a, b)| a == b).count();
    let (old, new) = (&old[..old.len() - suffix], &new[..new.len() - suffix]);
    let shifted = |range: Range<usize>| start + range.start..start + range.end;
    if [old, new].iter().all(|side| (1..=TOKENS_MAX).contains(&side.len())) {
        let (mut found, mut from, mut to) = (Vec::new(), 0, 0);
        for change in capture_diff_slices(Algorithm::Myers, old, new) {
            let ends = (from + change.old_range().len(), to + change.new_range().len());
            if change.tag() != DiffTag::Equal {
                found.push((shifted(from..ends.0), shifted(to..ends.1)));
            }
            (from, to) = ends;
        }
        if found.len() <= SPLICES_MAX {
            return found;
        }
    }
    vec![(shifted(0..old.len()), shifted(0..new.len()))]
}

impl<'t> Sequence<'t> {
    fn of(shared: Option<&'t Shared>, other: Option<&Shared>) -> Sequence<'t> {
        let others = other.into_iter().flat_map(Shared::nodes).filter_map(Node::shared);
        let common: BTreeSet<_> = others.map(|it| &it.id).collect();
        let mut sequence = Sequence::default();
        for (node, formats) in shared.into_iter().flat_map(|it| &it.children) {
            let mut push = |token| {
                sequence.tokens.push((token, formats));
                sequence.nodes.push(node);
            };
            match node {
                Node::Text(text) => {
                    let by_words = text.len() <= WORDWISE_BYTES_MAX;
                    let is_end = |it: char| it == '\n' || (by_words && !it.is_alphanumeric());
                    let mut rest = &**text;
                    for word in text.split_inclusive(is_end).take(WORDWISE_BYTES_MAX) {
                        push(Token::Word(word));
                        rest = &rest[word.len()..];
                    }
                    if !rest.is_empty() {
                        push(Token::Word(rest));
                    }
                }
                Node::Shared(it) if common.contains(&it.id) => push(Token::Common(&it.id)),
                _ => push(Token::Other(node)),
            }
        }
        sequence
    }

    fn units(&self, range: Range<usize>) -> u32 {
        self.tokens[range].iter().map(|(token, _)| token.word().map_or(1, units)).sum()
    }

    /// Adds the insertions of these tokens, with one item for each run of words or of values.
    fn insert(&self, range: Range<usize>, delta: &mut Vec<Delta<Item<'t>>>) {
        let mut at = range.start;
        let runs = self.tokens[range].chunk_by(|(one, formats), (next, next_formats)| {
            formats == next_formats
                && (one.word().and(next.word()).is_some()
                    || one.value().and(next.value()).is_some())
        });
        for run in runs {
            let tokens = run.iter().map(|(token, _)| *token);
            let item = if run[0].0.word().is_some() {
                let text: String = tokens.filter_map(Token::word).collect();
                Item(ItemContent::String(text.as_str().into()), None)
            } else if run.len() > 1 {
                let values = tokens.filter_map(Token::value).cloned().map(Any::Buffer);
                Item(ItemContent::Any(values.collect()), None)
            } else {
                Item::of(self.nodes[at])
            };
            let formats = run[0].1.iter().cloned().map(|(name, json)| (name, Any::String(json)));
            delta.push(Delta::Inserted(item, Some(Box::new(formats.collect()))));
            at += run.len();
        }
    }
}

impl<'t> Token<'t> {
    fn word(self) -> Option<&'t str> {
        if let Token::Word(word) = self { Some(word) } else { None }
    }

    /// A value that can share an item with others.
    fn value(self) -> Option<&'t Arc<[u8]>> {
        let Token::Other(Node::Value(value)) = self else { return None };
        (!matches!(**value, [BINARY | SUBDOCUMENT, ..])).then_some(value)
    }
}

impl<'t> Item<'t> {
    fn of(node: &'t Node) -> Item<'t> {
        let content = match node {
            Node::Text(text) => ItemContent::String((**text).into()),
            Node::Embed(it) => ItemContent::Embed(Any::Array([Any::String(Arc::clone(it))].into())),
            Node::Value(value) => ItemContent::Binary(match **value {
                [BINARY | SUBDOCUMENT, ..] => value.to_vec(),
                // As bytes, because a delta would turn a single value into an embed.
                _ => [&[ANY], &**value].concat(),
            }),
            Node::Shared(shared) => ItemContent::Type(Branch::new(match &shared.kind {
                Kind::Array => TypeRef::Array,
                Kind::Map => TypeRef::Map,
                Kind::Text => TypeRef::Text,
                Kind::XmlFragment => TypeRef::XmlFragment,
                Kind::XmlText => TypeRef::XmlText,
                Kind::Named(name) => TypeRef::XmlElement(Arc::clone(name)),
            })),
        };
        Item(content, node.shared())
    }
}

impl Prelim for Item<'_> {
    type Return = Unused;

    fn into_content(self, _: &mut TransactionMut<'_>) -> (ItemContent, Option<Self>) {
        (self.0, self.1.map(|shared| Item(ItemContent::Deleted(0), Some(shared))))
    }

    fn integrate(self, txn: &mut TransactionMut<'_>, branch: BranchPtr) {
        restore(txn, branch, None, self.1);
    }
}
