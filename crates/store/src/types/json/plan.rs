//! Checks edits against the limits, and estimates their cost, before any of them is made.

use trefoil_json::{DEPTH_MAX, Step, Text, Value};

use super::data_type::Json;
use super::edit::{Change, JsonEdit, addressable_ancestor};
use super::slot::{LAYER_BYTES, ROW_BYTES};

/// A command cannot grow a document beyond about this many bytes of text.
pub const BYTES_MAX: usize = 64 << 20;
/// The most bytes of elements that one command may add. Each element repeats its path.
const LOGGED_MAX: usize = 4 * BYTES_MAX;
/// The most bytes of element names in one document, so that one record can remove or copy them all.
const NAME_BYTES_MAX: usize = 4 * BYTES_MAX;
/// Changing an element takes as long as scanning this many bytes.
const ELEMENT_WORK: usize = 256;
/// The number of copies of the logged bytes that a single leader holds at once.
const LOGGED_COPIES: usize = 2;
/// The same for a node that merges the write. It cannot refuse, so the writer does.
const LOGGED_COPIES_MERGED: usize = 6;

/// The reason why edits were refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JsonError {
    /// The key holds another type.
    #[error("the key does not hold JSON")]
    WrongType,
    /// See [`DEPTH_MAX`].
    #[error("recursion limit exceeded: a JSON document may nest at most 128 levels")]
    TooDeep,
    /// See [`BYTES_MAX`].
    #[error("a JSON document may have at most 64 MiB of text and 256 MiB of edits")]
    TooLarge,
}

/// Permission to make a list of edits.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    work: usize,
    memory: usize,
    fold_memory: usize,
    /// About the most bytes that the edits log.
    pub(crate) logged: usize,
    /// Whether all edits are then folded into the root value.
    pub(crate) folds: bool,
}

impl Plan {
    /// The approximate bytes to scan or write.
    #[must_use]
    pub fn work(self) -> usize {
        self.work
    }

    /// The approximate bytes that the edits allocate.
    #[must_use]
    pub fn memory(self) -> usize {
        self.memory
    }

    /// Leaves the fold to a later edit if it needs more than `available` bytes.
    pub fn limit_fold(&mut self, available: usize) {
        self.folds &= self.fold_memory <= available;
    }
}

/// The estimated effect of edits, in bytes.
#[derive(Default)]
struct Estimate {
    added: usize,
    /// The logged bytes of rewritten containers that `logged` counts, but that are removed.
    dropped: usize,
    logged: usize,
    names: usize,
    /// The memory of the tree that they need.
    tree: usize,
    work: usize,
}

impl Estimate {
    /// Returns the bytes of text that the edit removes.
    fn add(
        &mut self,
        json: &Json,
        edit: &JsonEdit<'_>,
        is_merged: bool,
    ) -> Result<usize, JsonError> {
        let fits = |texts: &[Text], depth: usize| {
            let room = DEPTH_MAX.checked_sub(depth).ok_or(JsonError::TooDeep)?;
            let fits = |text: &Text| depth == 0 || text.fits_depth(room);
            let bytes = || texts.iter().map(|text| text.as_str().len()).sum::<usize>();
            texts.iter().all(fits).then(bytes).ok_or(JsonError::TooDeep)
        };
        let added = match edit.change {
            Change::Set(text) | Change::Append(text) => {
                fits(std::slice::from_ref(text), edit.path.len())?
            }
            Change::Insert(_, items) => fits(items, edit.path.len() + 1)?,
            _ => 0,
        };
        let at = json.locate(edit.path);
        let node = at.as_ref().and_then(|at| at.child.node());
        let (size, children) = (node.map_or(0, Value::size), || node.map_or(0, Value::child_count));
        let (mut elements, removed) = match &edit.change {
            Change::Set(_) | Change::Delete => (1, size),
            Change::Insert(_, items) => (items.len(), 0),
            Change::RemoveItems(range) if range.len() == 1 => {
                (1, node.and_then(|node| node.item(range.start)).map_or(0, Value::size))
            }
            Change::RemoveItems(range) => {
                let count = range.len().min(children());
                (count, size / children().max(1) * count)
            }
            Change::Clear => (children(), size),
            Change::Append(_) | Change::Increment { .. } => (1, 0),
        };
        if let (Change::RemoveItems(_) | Change::Clear, Some(at), Some(node)) =
            (&edit.change, &at, node)
            && at.rewrites(node, elements, is_merged)
        {
            (elements, self.logged) = (1, self.logged + size);
            self.dropped += removed;
        }
        // The edits below a removed value are removed one by one.
        let below = node.and_then(|node| node.edits).filter(|_| removed > size / 2);
        let removal = ELEMENT_WORK + json.name_bytes / json.totals.elements.max(1) as usize;
        self.work += below.map_or(0, |it| it.rows.counts().elements as usize * removal);
        self.work += elements * ELEMENT_WORK;
        // A single leader logs the path twice.
        let names = elements * at.map_or_else(|| name_len_max(edit.path), |at| at.segments.len());
        self.logged += added + 2 * names + 32 * elements;
        self.names += names;
        self.tree += elements * ROW_BYTES + edit.path.len() * LAYER_BYTES;
        self.added += added;
        if self.logged > LOGGED_MAX { Err(JsonError::TooLarge) } else { Ok(removed) }
    }
}

/// Bounds the name of a place that an earlier edit of the same command creates.
fn name_len_max(path: &[Step<'_>]) -> usize {
    let key_len =
        |step: &Step<'_>| if let Step::Member(it) = step { it.escaped().len() } else { 16 };
    path.iter().map(|step| key_len(step) + 16).sum()
}

impl Json {
    /// Plans edits of this document. Each logs `key_len` more bytes at most.
    pub(crate) fn plan(
        &self,
        edits: &[JsonEdit<'_>],
        key_len: usize,
        is_merged: bool,
    ) -> Result<Plan, JsonError> {
        let mut sum = Estimate { logged: edits.len() * key_len, ..Estimate::default() };
        let removals = edits.iter().map(|edit| Ok((edit.path, sum.add(self, edit, is_merged)?)));
        let mut removals = removals.collect::<Result<Vec<_>, _>>()?;
        // Edits may overlap, and text is removed only once.
        removals.sort_unstable();
        removals.dedup_by(|next, kept| next.0.starts_with(kept.0));
        let removed: usize = removals.iter().map(|(_, bytes)| bytes).sum();
        let rewritten = if is_merged { None } else { addressable_ancestor(edits) };
        if let Some(ancestor) = rewritten.and_then(|path| self.root()?.at(path)) {
            sum.logged += ancestor.size() + sum.added;
        }
        let before = self.root().map_or(0, Value::size);
        let size = before.saturating_sub(removed) + sum.added;
        let names = self.name_bytes + sum.names;
        if size > BYTES_MAX.max(before) || (sum.names > 0 && names > NAME_BYTES_MAX) {
            return Err(JsonError::TooLarge);
        }
        // Folding is a new write of the root, so it would hide concurrent edits. A fold takes
        // linear time, and happens only after edits have wasted half as many bytes.
        let tree = names.max(self.totals.tree as usize + sum.tree);
        let waste = tree + self.totals.obsolete as usize + removed;
        let replaces = matches!(edits, [JsonEdit { path: [], change: Change::Set(_) }]);
        let folds = !is_merged && !replaces && waste > size / 2;
        let folded = if folds { size + self.totals.elements as usize * ELEMENT_WORK } else { 0 };
        // At worst, the edits also remove every element.
        let logged = sum.logged + self.name_bytes + 16 * self.totals.elements as usize;
        let copies = if is_merged { LOGGED_COPIES_MERGED } else { LOGGED_COPIES };
        // Several edits may each copy the same text.
        let texts = if edits.len() > 1 { sum.added } else { 0 };
        let memory = copies * (sum.logged.saturating_sub(sum.dropped) + sum.tree) + texts;
        let work = sum.work + sum.logged + folded;
        Ok(Plan { work, memory, fold_memory: 2 * size, logged, folds })
    }
}
