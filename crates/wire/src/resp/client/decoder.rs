//! Decodes a reply that arrives in pieces, without parsing the earlier pieces again.

use memchr::memchr;

use super::skip::{Cursor, Progress};
use super::{ReplyError, Value, decode};

/// A resumable [`decode`]. It finds the end of a reply first, and builds the value only once.
#[derive(Debug)]
pub struct ReplyDecoder {
    cursor: Cursor,
    /// The incomplete line at the cursor has no CR before this offset.
    searched: usize,
}

impl Default for ReplyDecoder {
    fn default() -> Self {
        ReplyDecoder { cursor: Cursor { at: 0, left: 1 }, searched: 0 }
    }
}

impl ReplyDecoder {
    /// Returns the reply at the start of `input` with its length, or `None` if it is incomplete.
    /// After `None`, the next `input` must start with the same bytes.
    pub fn decode(&mut self, input: &[u8]) -> Result<Option<(Value, usize)>, ReplyError> {
        if self.searched > self.cursor.at && memchr(b'\r', &input[self.searched..]).is_none() {
            self.searched = input.len();
            return Ok(None);
        }
        match self.cursor.advance(input)? {
            Progress::Done => {
                *self = ReplyDecoder::default();
                return decode(input);
            }
            // The last byte may be a CR whose LF has not arrived yet.
            Progress::InLine => self.searched = input.len().saturating_sub(1),
            Progress::InText => self.searched = 0,
        }
        Ok(None)
    }
}
