//! Reads and edits the characters of a Y.Text, which yrs addresses by UTF-16 code units and embeds.

use std::ops::Range;

use yrs::{Any, Out, ReadTxn as _, Text as _, TransactionMut, WriteTxn as _};

use crate::Error;

/// Replaces a range of a text's UTF-8 bytes. The range begins and ends between characters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Splice<'s> {
    /// The bytes to delete. Embeds between them are deleted too.
    pub range: Range<usize>,
    /// The text to insert in their place.
    pub text: &'s str,
}

/// The characters of a Y.Text, and where its embeds are.
#[derive(Default)]
pub(crate) struct Layout {
    text: String,
    /// For each embed, the bytes of text before it.
    embeds: Vec<usize>,
}

impl Layout {
    pub(crate) fn of(txn: &TransactionMut<'_>, root: &str) -> Result<Layout, Error> {
        let mut layout = Layout::default();
        let Some(shared) = txn.get_text(root) else { return Ok(layout) };
        for piece in shared.diff(txn, |_| ()) {
            match piece.insert {
                Out::Any(Any::String(text)) => layout.text.push_str(&text),
                Out::YXmlElement(_) | Out::YXmlFragment(_) | Out::YXmlText(_) => {
                    return Err(Error::NotText);
                }
                _ => layout.embeds.push(layout.text.len()),
            }
        }
        // The values of a Y.Array count towards the length, but are not pieces of text.
        let len = units(&layout.text) as usize + layout.embeds.len();
        if len == shared.len(txn) as usize { Ok(layout) } else { Err(Error::NotText) }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn into_text(self) -> String {
        self.text
    }

    pub(crate) fn splice(
        &self,
        txn: &mut TransactionMut<'_>,
        root: &str,
        splices: &[Splice<'_>],
    ) -> Result<(), Error> {
        let (mut edits, mut end, mut end_units) = (Vec::with_capacity(splices.len()), 0, 0);
        for Splice { range, text } in splices {
            let (kept, deleted) = (self.text.get(end..range.start), self.text.get(range.clone()));
            let (kept, deleted) = kept.zip(deleted).ok_or(Error::OutOfRange)?;
            let start_units = end_units + units(kept);
            (end, end_units) = (range.end, start_units + units(deleted));
            let before = self.embeds.partition_point(|at| *at <= range.start) as u32;
            let until = (self.embeds.partition_point(|at| *at < range.end) as u32).max(before);
            edits.push((start_units + before..end_units + until, text));
        }
        let shared = txn.get_or_insert_text(root);
        for (range, text) in edits.into_iter().rev() {
            if !range.is_empty() {
                shared.remove_range(txn, range.start, range.end - range.start);
            }
            shared.insert(txn, range.start, text);
        }
        Ok(())
    }
}

pub(crate) fn units(text: &str) -> u32 {
    (if text.is_ascii() { text.len() } else { text.encode_utf16().count() }) as u32
}
