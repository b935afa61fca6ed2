//! The position of a slot with INTO, as it is stored in a key beside the stream.

use trefoil_store::stream::StreamId;

use super::Cursor;

const FORMAT: u8 = 1;

/// The changes up to `cursor` are in the stream or in `staged`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// Random bytes that change with each write. The next write must name them.
    pub version: [u8; 8],
    /// The position in the feed.
    pub cursor: Cursor,
    /// In leaderless mode: the id of the next entry, and the events to append next, in RESP2.
    pub staged: Option<(StreamId, Vec<u8>)>,
}

impl Checkpoint {
    /// The key's value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let first_id = self.staged.as_ref().map(|(id, _)| (id.ms, id.seq));
        let head = postcard::to_vec(&(self.version, FORMAT, &self.cursor, first_id));
        let mut bytes = head.expect("a checkpoint has no maps of unknown size");
        self.staged.iter().for_each(|(_, events)| bytes.extend_from_slice(events));
        bytes
    }

    /// Returns `None` if the value is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Checkpoint> {
        type Head = ([u8; 8], u8, Cursor, Option<(u64, u64)>);
        let ((version, format, cursor, first_id), events) =
            postcard::take_from_bytes::<Head>(bytes).ok()?;
        let staged = first_id.map(|(ms, seq)| (StreamId { ms, seq }, events.to_vec()));
        let is_valid =
            format == FORMAT && cursor.is_valid() && staged.is_some() != events.is_empty();
        is_valid.then_some(Checkpoint { version, cursor, staged })
    }
}
