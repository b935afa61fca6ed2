//! LZ4 compression of replication messages, for followers and for other regions or replicas.

use std::borrow::Cow;

use lz4_flex::block;
use trefoil_wire::peer::{Message, RecordBatch, decode_unframed, encode_unframed};

/// Shorter messages are not compressed.
const LEN_MIN: usize = 256;
/// The limit on the content of a [`Message::Compressed`]. Compressing a longer record would hold up
/// the acknowledgements of other followers.
const CONTENT_MAX: usize = 2 << 20;
/// More than the fields of an Append or a Chunk take.
const FIELDS_MAX: usize = 64;
/// LZ4's largest possible ratio.
const RATIO_MAX: usize = 255;
/// The most messages that are skipped between two attempts.
const SKIPPED_MAX: u32 = 64;

/// The last records that were compressed in a round, for the next link that sends the same.
#[derive(Default)]
pub(crate) struct SharedBlock {
    input: Vec<u8>,
    block: Vec<u8>,
    /// Another link follows in this round.
    pub(crate) has_next: bool,
}

/// Compresses the messages of one link, and backs off while that saves little.
#[derive(Default)]
pub(crate) struct Compressor {
    backoff: u32,
    to_skip: u32,
    /// The bytes that compression has saved.
    pub(crate) saved_bytes: u64,
}

impl Compressor {
    /// Compresses the records, if that is worthwhile.
    pub(crate) fn batch<'p>(
        &mut self,
        message: RecordBatch<'p>,
        shared: &'p mut SharedBlock,
    ) -> RecordBatch<'p> {
        let bytes = message.bytes;
        if !self.is_due(bytes.len()) {
            return message;
        }
        if shared.input != bytes {
            shared.block = block::compress(bytes);
            shared.input.clear();
            shared.input.extend_from_slice(if shared.has_next { bytes } else { &[] });
        }
        match self.is_worthwhile(bytes.len(), shared.block.len()) {
            true => RecordBatch {
                uncompressed_len: bytes.len() as u64,
                bytes: &shared.block,
                ..message
            },
            false => message,
        }
    }

    /// Compresses an Append or a Chunk into `buffer`, if that is worthwhile.
    pub(crate) fn wrap<'p>(
        &mut self,
        message: &Message<'_>,
        buffer: &'p mut Vec<u8>,
    ) -> Option<Message<'p>> {
        let len = match message {
            Message::Append(append) => append.runs.len(),
            Message::Chunk(chunk) => chunk.bytes.len(),
            _ => return None,
        };
        if len + FIELDS_MAX > CONTENT_MAX || !self.is_due(len) {
            return None;
        }
        let mut content = Vec::with_capacity(len + FIELDS_MAX);
        encode_unframed(message, &mut content);
        *buffer = block::compress(&content);
        self.is_worthwhile(content.len(), buffer.len())
            .then_some(Message::Compressed { len: content.len() as u32, block: buffer })
    }

    fn is_due(&mut self, len: usize) -> bool {
        if len < LEN_MIN {
            return false;
        }
        let is_due = self.to_skip == 0;
        self.to_skip = self.to_skip.saturating_sub(1);
        is_due
    }

    /// Whether the result of an attempt is at least a sixteenth shorter.
    fn is_worthwhile(&mut self, len: usize, compressed_len: usize) -> bool {
        let saved = len.saturating_sub(compressed_len);
        if saved < len / 16 {
            self.to_skip = self.backoff;
            self.backoff = (2 * self.backoff).clamp(1, SKIPPED_MAX);
            return false;
        }
        self.backoff = 0;
        self.saved_bytes += saved as u64;
        true
    }
}

/// Returns the message's records, or `None` if they are corrupt.
pub(crate) fn decompress<'p>(message: &RecordBatch<'p>) -> Option<Cow<'p, [u8]>> {
    match usize::try_from(message.uncompressed_len).ok()? {
        0 => Some(message.bytes.into()),
        len => decompress_block(message.bytes, len).map(Cow::Owned),
    }
}

/// Returns the message inside a [`Message::Compressed`], or `None` if it is corrupt.
pub fn expand<'b>(len: u32, block: &[u8], buffer: &'b mut Vec<u8>) -> Option<Message<'b>> {
    *buffer = decompress_block(block, Some(len as usize).filter(|len| *len <= CONTENT_MAX)?)?;
    decode_unframed(buffer)
}

/// Checks the declared length before allocating it.
fn decompress_block(bytes: &[u8], len: usize) -> Option<Vec<u8>> {
    if len > bytes.len().saturating_mul(RATIO_MAX) {
        return None;
    }
    block::decompress(bytes, len).ok().filter(|content| content.len() == len)
}

#[cfg(test)]
mod tests {
    use trefoil_wire::peer::{Chunk, SnapshotId};

    use super::*;

    fn batch(bytes: &[u8]) -> RecordBatch<'_> {
        RecordBatch { sent_ms: 5, bytes, ..RecordBatch::default() }
    }

    fn chunk(bytes: &[u8]) -> Message<'_> {
        Message::Chunk(Chunk { snapshot: SnapshotId(1), offset: 2, bytes })
    }

    #[test]
    fn compression_round_trips_and_detects_damage() {
        let mut buffer = SharedBlock { has_next: true, ..SharedBlock::default() };
        for effects in [&b"short"[..], &[7; 100_000], &(0..=255).collect::<Vec<u8>>()] {
            let sent = Compressor::default().batch(batch(effects), &mut buffer);
            assert_eq!(decompress(&sent).as_deref(), Some(effects));
            assert!(sent.bytes.len() <= effects.len());
        }
        let sent = Compressor::default().batch(batch(&[7; 100_000]), &mut buffer);
        assert!(sent.bytes.len() < 1_000);
        for uncompressed_len in [99_999, 100_001, u64::MAX] {
            assert_eq!(decompress(&RecordBatch { uncompressed_len, ..sent }), None);
        }
        assert_eq!(decompress(&RecordBatch { bytes: &sent.bytes[1..], ..sent }), None);
    }

    #[test]
    fn only_data_of_a_bounded_size_is_wrapped_and_expanded() {
        let (mut buffer, mut content, long) = (Vec::new(), Vec::new(), vec![7; CONTENT_MAX]);
        let wrapped = Compressor::default().wrap(&chunk(&long[..999]), &mut buffer);
        let Some(Message::Compressed { len, block }) = wrapped else { panic!("{wrapped:?}") };
        assert_eq!(expand(len, block, &mut content), Some(chunk(&long[..999])));
        for message in [chunk(&long), Message::Restart, Message::Compressed { len, block }] {
            assert_eq!(Compressor::default().wrap(&message, &mut content), None);
            let mut plain = Vec::new();
            encode_unframed(&message, &mut plain);
            assert_eq!(expand(plain.len() as u32, &block::compress(&plain), &mut content), None);
        }
    }

    #[test]
    fn incompressible_messages_suspend_compression_for_a_while() {
        let (mut compressor, noise) = (Compressor::default(), Vec::from_iter(0..=255));
        let mut shrinks = |bytes: &[u8]| {
            compressor.batch(batch(bytes), &mut SharedBlock::default()).uncompressed_len > 0
        };
        assert!((0..100).all(|_| !shrinks(&noise)));
        let skipped = (0..=SKIPPED_MAX).position(|_| shrinks(&[7; 999]));
        assert!(skipped > Some(0) && shrinks(&[7; 999]));
    }
}
