//! A document in memory, which applies updates and encodes its state.

use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};

use yrs::updates::decoder::Decode as _;
use yrs::{ClientID, Doc, OffsetKind, Options, ReadTxn as _, StateVector};
use yrs::{Transact as _, TransactionMut};

use crate::admission::{Outline, Plan};
use crate::copies::WATERMARK_LEN_MIN;
use crate::footprint::{Footprint, Roots};
use crate::text::{Layout, Splice};
use crate::update::{self, Block, Content, Deletion, Form, Update};
use crate::{CONTENT_BYTES_MAX, Error, PARTS_MAX, Tree, diff};

/// Blocks or deleted ranges that are applied between two checks of the time limit.
const STEP_LEN: usize = 64;

/// Approximate bytes of an empty document in yrs.
const EMPTY_BYTES: usize = 1_500;
/// The bytes that a commit may allocate to merge one chain of adjacent blocks.
const MERGED_BYTES_MAX: usize = 1 << 20;

/// A document with all its shared types.
pub struct LiveDocument {
    doc: Doc,
    outline: Outline,
    /// An estimate that grows with each update, and is corrected when the whole state is encoded.
    footprint: Footprint,
}

/// The conditions for a client's update.
#[derive(Clone, Copy)]
pub struct Rules<'r> {
    /// Leave out the parts that lack a dependency, instead of refusing the update.
    pub is_partial: bool,
    /// Whether the update may add content.
    pub may_grow: bool,
    /// Whether the time for this update is over. Ordering hostile edits takes quadratic time.
    pub is_overdue: &'r dyn Fn() -> bool,
}

/// The effect of an update or an edit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// An update with exactly the changes, or `None` if nothing changed.
    pub update: Option<Vec<u8>>,
    /// Nothing was left out for a missing dependency.
    pub is_complete: bool,
    /// The units that it deleted: UTF-16 code units, values and shared types.
    pub deleted: u64,
}

impl LiveDocument {
    /// An empty document, whose own edits get this Yjs client id. No other writer may use the id.
    #[must_use]
    pub fn new(client: u32) -> LiveDocument {
        let options = Options {
            offset_kind: OffsetKind::Utf16,
            cleanup_formatting: false,
            ..Options::with_guid_and_client_id("".into(), ClientID::new(client.into()))
        };
        let (doc, outline) = (Doc::with_options(options), Outline::default());
        LiveDocument { doc, outline, footprint: Footprint::default() }
    }

    /// Whether the document has content from this Yjs client id.
    #[must_use]
    pub fn has_client(&self, client: u32) -> bool {
        self.outline.clock(client.into()) > 0
    }

    /// Approximate bytes of memory.
    #[must_use]
    pub fn memory(&self) -> usize {
        EMPTY_BYTES + self.footprint.bytes() + self.outline.memory()
    }

    /// The part of [`LiveDocument::memory`] that holds content which has not been deleted.
    #[must_use]
    pub fn content_memory(&self) -> usize {
        self.footprint.content
    }

    /// The approximate bytes that [`LiveDocument::apply`] allocates at its peak.
    #[must_use]
    pub fn memory_to_apply(&self, bytes: &[u8]) -> usize {
        self.forecast(bytes, PARTS_MAX)
    }

    /// The approximate bytes that [`LiveDocument::load`] allocates at its peak.
    #[must_use]
    pub fn memory_to_load(&self, bytes: &[u8]) -> usize {
        self.forecast(bytes, usize::MAX)
    }

    fn forecast(&self, bytes: &[u8], parts_max: usize) -> usize {
        let (mut added, mut roots, mut parsed) = (Footprint::default(), Roots::new(), 0);
        let deletions = update::scan(bytes, parts_max, |block| {
            parsed += size_of_val(&block);
            if block.end() > self.outline.clock(block.id.client) {
                added.add_block(&block, &mut roots);
            }
        });
        let Ok(deletions) = deletions else { return parsed };
        added.add_splits(deletions.len());
        added.bytes() + parsed + bytes.len()
    }

    /// Applies a client's update.
    pub fn apply(&mut self, bytes: &[u8], rules: Rules<'_>) -> Result<Applied, Error> {
        let mut update = update::read(bytes, PARTS_MAX)?;
        let plan = self.outline.plan(&mut update);
        if plan.is_too_deep {
            return Err(Error::TooDeep);
        } else if !plan.is_complete && !rules.is_partial {
            return Err(Error::Incomplete);
        }
        let sections: Vec<_> = plan.sections.iter().map(|it| &update.blocks[it.clone()]).collect();
        check_growth(&sections, rules.may_grow)?;
        let is_complete = plan.is_complete;
        let deletions = self.integrate(&update, plan, rules.is_overdue)?;
        applied(&sections, &deletions, Form::Unchanged, is_complete)
    }

    /// Applies as much as possible of an update that some replica has already accepted.
    pub fn load(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut update = update::read(bytes, usize::MAX)?;
        let plan = self.outline.plan(&mut update);
        self.integrate(&update, plan, &|| false).map(drop)
    }

    /// The state vector.
    #[must_use]
    pub fn vector(&self) -> Vec<u8> {
        update::write_vector(&self.outline.clocks)
    }

    /// The whole document as one update, without deleted content.
    pub fn state(&mut self) -> Result<Vec<u8>, Error> {
        let (state, measured) = self.encode(&StateVector::default())?;
        self.footprint.correct(measured);
        Ok(state)
    }

    /// An update with everything that a document with this state vector lacks.
    pub fn state_since(&mut self, vector: &[u8]) -> Result<Vec<u8>, Error> {
        let clocks = update::read_vector(vector)?.into_iter();
        let clocks = clocks.map(|(client, clock)| (client, clock.min(self.outline.clock(client))));
        let known = clocks.filter(|(_, clock)| *clock > 0);
        let vector = known.map(|(client, clock)| (ClientID::new(client), clock)).collect();
        self.encode(&vector).map(|(state, _)| state)
    }

    /// A root as plain text. For a Y.Text, that is its characters without embeds. A root that does
    /// not exist is empty.
    pub fn text(&mut self, root: &str) -> Result<String, Error> {
        match self.transact(|txn| Layout::of(txn, root)).map(Layout::into_text) {
            Ok(text) if !text.is_empty() => Ok(text),
            Ok(_) | Err(Error::NotText) => Ok(self.tree(Some(root))?.text()),
            Err(error) => Err(error),
        }
    }

    /// The content of one root, or of all.
    pub fn tree(&mut self, root: Option<&str>) -> Result<Tree, Error> {
        self.transact(|txn| Tree::of(txn, root))
    }

    /// Edits all roots until they have the content of `tree`.
    pub fn restore(&mut self, tree: &Tree) -> Result<Applied, Error> {
        self.change(|txn| tree.restore(txn))
    }

    /// Edits the Y.Text at a root. `choose` gets its characters, and returns ascending, disjoint
    /// splices.
    pub fn edit<'s>(
        &mut self,
        root: &str,
        choose: impl FnOnce(&str) -> Result<Vec<Splice<'s>>, Error>,
    ) -> Result<Applied, Error> {
        self.change(|txn| {
            let layout = Layout::of(txn, root)?;
            layout.splice(txn, root, &choose(layout.text())?)
        })
    }

    /// Makes an edit under this document's own client id.
    fn change(
        &mut self,
        run: impl FnOnce(&mut TransactionMut<'_>) -> Result<(), Error>,
    ) -> Result<Applied, Error> {
        let encoded = self.transact(|txn| run(txn).map(|()| txn.encode_update_v1()))?;
        let mut update = update::read(&encoded, usize::MAX).map_err(|_| Error::Inconsistent)?;
        let plan = self.outline.plan(&mut update);
        self.record(&update, plan, &update.deletions);
        applied(&sections_of(&update), &update.deletions, Form::Unwrapped, true)
    }

    /// Replaces the characters at a root by changing only what differs, so that concurrent edits
    /// and formatting elsewhere stay in place.
    pub fn set_text(&mut self, root: &str, new: &str) -> Result<Applied, Error> {
        self.edit(root, |old| Ok(diff::splices(old, new)))
    }

    /// Hands the planned blocks and the deletions to yrs. Returns the units that were not deleted
    /// before.
    fn integrate(
        &mut self,
        update: &Update<'_>,
        plan: Plan,
        is_overdue: &dyn Fn() -> bool,
    ) -> Result<Vec<Deletion>, Error> {
        let (mut deletions, mut steps_done) = (Vec::new(), 0);
        let mut transactions = transactions_of(update, &plan).into_iter().peekable();
        while let Some(runs) = transactions.next() {
            let deleted = if transactions.peek().is_none() { &update.deletions[..] } else { &[] };
            let blocks = runs.iter().flat_map(|run| run.chunks(STEP_LEN));
            let steps = blocks
                .map(|blocks| update::write(&[blocks], &[], Form::Wrapped))
                .chain(deleted.chunks(STEP_LEN).map(|it| update::write(&[], it, Form::Wrapped)));
            self.transact(|txn| {
                for step in steps {
                    if steps_done > 1 && is_overdue() {
                        return Err(Error::TooSlow);
                    }
                    let step = step.ok().and_then(|step| yrs::Update::decode_v1(&step).ok());
                    let is_applied = step.is_some_and(|step| txn.apply_update(step).is_ok());
                    if !is_applied || txn.has_missing_updates() {
                        return Err(Error::Inconsistent);
                    }
                    steps_done += 1;
                }
                for (client, ranges) in txn.delete_set().iter() {
                    deletions.extend(ranges.iter().map(|clocks| (client.get(), clocks.clone())));
                }
                Ok(())
            })?;
        }
        deletions.sort_unstable_by_key(|(client, clocks)| (*client, clocks.start));
        self.record(update, plan, &deletions);
        Ok(deletions)
    }

    fn record(&mut self, update: &Update<'_>, plan: Plan, deletions: &[Deletion]) {
        let blocks = plan.sections.iter().flat_map(|section| &update.blocks[section.clone()]);
        self.footprint.add_update(update, blocks, deletions);
        self.outline.extend(plan);
    }

    /// The update since `vector`, and the memory of its blocks.
    fn encode(&mut self, vector: &StateVector) -> Result<(Vec<u8>, Footprint), Error> {
        let encoded = self.transact(|txn| Ok(txn.encode_diff_v1(vector)))?;
        let (mut measured, mut roots) = (Footprint::default(), Roots::new());
        let state = update::unwrap(&encoded, |block| measured.add_block(block, &mut roots))?;
        Ok((state, measured))
    }

    /// Runs a yrs transaction, and turns a panic into an error.
    fn transact<T>(
        &mut self,
        run: impl FnOnce(&mut TransactionMut<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = catch_unwind(AssertUnwindSafe(|| {
            // Dropping commits. During unwinding, a second panic there would abort the process.
            let mut txn = ManuallyDrop::new(self.doc.transact_mut());
            let result = run(&mut txn);
            drop(ManuallyDrop::into_inner(txn));
            result
        }));
        result.unwrap_or(Err(Error::Inconsistent))
    }
}

/// Checks the new blocks of a client's update. A full document still takes a watermark, so that an
/// editor can open it and delete content.
fn check_growth(sections: &[&[Block<'_>]], may_grow: bool) -> Result<(), Error> {
    let (mut added, mut roots) = (Footprint::default(), Roots::new());
    sections.iter().copied().flatten().for_each(|block| added.add_block(block, &mut roots));
    match sections {
        [] | [[Block { content: Content::Collected, len: WATERMARK_LEN_MIN.., .. }]] => Ok(()),
        _ if !may_grow => Err(Error::Full),
        _ if added.content > CONTENT_BYTES_MAX => Err(Error::TooLarge),
        _ => Ok(()),
    }
}

/// Divides the planned runs into transactions, of which there is usually one.
///
/// A commit merges a chain of adjacent blocks from right to left, and frees them only at the end.
/// That takes quadratic memory, so a long chain is committed in parts.
fn transactions_of<'u, 'a>(update: &'u Update<'a>, plan: &Plan) -> Vec<Vec<&'u [Block<'a>]>> {
    let (mut transactions, mut runs) = (Vec::new(), Vec::new());
    for run in &plan.runs {
        let (mut start, mut chain_len, mut copied) = (run.start, 0, 0);
        for at in run.start + 1..run.end {
            (chain_len, copied) = match update.blocks[at].merged_bytes(&update.blocks[at - 1]) {
                Some(bytes) => (chain_len + 1, copied + (chain_len + 1) * bytes),
                None => (0, 0),
            };
            if copied > MERGED_BYTES_MAX {
                runs.push(&update.blocks[start..at]);
                transactions.push(std::mem::take(&mut runs));
                (start, chain_len, copied) = (at, 0, 0);
            }
        }
        runs.push(&update.blocks[start..run.end]);
    }
    transactions.push(runs);
    transactions
}

fn sections_of<'u, 'a>(update: &'u Update<'a>) -> Vec<&'u [Block<'a>]> {
    update.sections.iter().map(|section| &update.blocks[section.clone()]).collect()
}

fn applied(
    sections: &[&[Block<'_>]],
    deletions: &[Deletion],
    form: Form,
    is_complete: bool,
) -> Result<Applied, Error> {
    let is_changed = !sections.is_empty() || !deletions.is_empty();
    let update = is_changed.then(|| update::write(sections, deletions, form)).transpose()?;
    let content = deletions.iter().filter(|(_, clocks)| clocks.end < WATERMARK_LEN_MIN);
    let deleted = content.map(|(_, clocks)| clocks.len() as u64).sum();
    Ok(Applied { update, is_complete, deleted })
}
