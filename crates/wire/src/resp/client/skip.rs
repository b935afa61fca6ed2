//! Finds the end of a reply without decoding it.

use super::head::{Head, ReplyError, ReplyKind, read_head, read_text};

/// Returns the length and type of the reply at the start of `input`, or `None` if it is incomplete.
/// It makes one pass at any nesting depth. The length includes a leading attribute.
pub fn reply_len(input: &[u8]) -> Result<Option<(usize, ReplyKind)>, ReplyError> {
    let mut at = 0;
    loop {
        let Some((head, next)) = read_head(input, at)? else {
            return Ok(None);
        };
        let kind = match head {
            Head::Attribute(replies) => match skip(input, next, replies)? {
                Some(end) => {
                    at = end;
                    continue;
                }
                None => return Ok(None),
            },
            Head::Line(kind, _) => return Ok(Some((next, kind))),
            Head::Text(kind, _) | Head::Aggregate(kind, _) => kind,
        };
        return Ok(skip(input, at, 1)?.map(|end| (end, kind)));
    }
}

/// Returns the offset after the `left` replies that start at `at`.
fn skip(input: &[u8], at: usize, left: u64) -> Result<Option<usize>, ReplyError> {
    let mut cursor = Cursor { at, left };
    Ok(matches!(cursor.advance(input)?, Progress::Done).then_some(cursor.at))
}

/// A position in a sequence of replies. Nested elements only add to the number of remaining
/// replies, so no stack is needed.
#[derive(Debug)]
pub(super) struct Cursor {
    /// The offset of the first element that has not been skipped.
    pub(super) at: usize,
    /// The number of elements that remain.
    pub(super) left: u64,
}

/// Where a [`Cursor`] stopped.
pub(super) enum Progress {
    /// No elements remain.
    Done,
    /// The first line of the next element is incomplete.
    InLine,
    /// The next element is a string whose contents are incomplete.
    InText,
}

impl Cursor {
    /// Skips the complete elements.
    #[inline]
    pub(super) fn advance(&mut self, input: &[u8]) -> Result<Progress, ReplyError> {
        while self.left > 0 {
            let Some((head, mut next)) = read_head(input, self.at)? else {
                return Ok(Progress::InLine);
            };
            match head {
                Head::Line(..) => self.left -= 1,
                Head::Text(_, len) => match read_text(input, next, len)? {
                    Some((_, end)) => {
                        next = end;
                        self.left -= 1;
                    }
                    None => return Ok(Progress::InText),
                },
                Head::Aggregate(_, replies) => self.left = self.left.saturating_add(replies) - 1,
                Head::Attribute(replies) => self.left = self.left.saturating_add(replies),
            }
            self.at = next;
        }
        Ok(Progress::Done)
    }
}
