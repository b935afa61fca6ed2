//! Checks that a change fits in its transaction's record.
//!
//! A mutator cannot fail, and a record that is too long for the log ends the process. A command
//! that writes a value of unbounded size must therefore check first.

use super::Txn;

/// A log frame holds at most 4 GiB. The margin is for small records in the same frame.
pub(super) const RECORD_LEN_MAX: u64 = (1 << 32) - (64 << 20);

/// An upper bound for the bytes of an edit besides its name and value: the edit code, two lengths,
/// and a score or a deadline.
const EDIT_LEN_MAX: u64 = 32;

/// The transaction's record would exceed the log's size limit. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordTooLong;

impl Txn<'_> {
    /// Checks that the record has room for edits that add or remove elements of these lengths. Each
    /// length includes the element's name and value.
    ///
    /// # Errors
    /// The record would be too long.
    pub fn check_room(&self, lens: impl IntoIterator<Item = usize>) -> Result<(), RecordTooLong> {
        let elements = lens.into_iter().map(|len| len as u64 + EDIT_LEN_MAX);
        let len = elements.fold(self.record_len() as u64, u64::saturating_add);
        if len <= self.writer.record_len_max { Ok(()) } else { Err(RecordTooLong) }
    }
}
