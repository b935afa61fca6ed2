//! LZ4 compression of the records in a replication message.

use std::borrow::Cow;

use lz4_flex::block;
use trefoil_wire::peer::RecordBatch;

/// Shorter messages are not compressed.
const LEN_MIN: usize = 256;
/// LZ4's largest possible ratio.
const RATIO_MAX: usize = 255;

/// Compresses the records into `buffer`, unless that saves nothing.
pub(crate) fn compress<'p>(message: RecordBatch<'p>, buffer: &'p mut Vec<u8>) -> RecordBatch<'p> {
    if message.bytes.len() >= LEN_MIN {
        *buffer = block::compress(message.bytes);
        if buffer.len() < message.bytes.len() {
            return RecordBatch {
                uncompressed_len: message.bytes.len() as u64,
                bytes: buffer,
                ..message
            };
        }
    }
    message
}

/// Returns the message's records, or `None` if they are corrupt.
pub(super) fn decompress<'p>(message: &RecordBatch<'p>) -> Option<Cow<'p, [u8]>> {
    let RecordBatch { uncompressed_len: len, bytes, .. } = *message;
    let len = usize::try_from(len).ok()?;
    if len == 0 {
        return Some(bytes.into());
    }
    // Check the claimed length before allocating it.
    let is_possible = len <= bytes.len().saturating_mul(RATIO_MAX);
    let records = is_possible.then(|| block::decompress(bytes, len).ok()).flatten()?;
    Some(records.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: &[u8]) -> RecordBatch<'_> {
        RecordBatch { sent_ms: 5, bytes, ..RecordBatch::default() }
    }

    #[test]
    fn compression_round_trips_and_detects_damage() {
        let mut buffer = Vec::new();
        for effects in [&b"short"[..], &[7; 100_000], &(0..=255).collect::<Vec<u8>>()] {
            let sent = compress(message(effects), &mut buffer);
            assert_eq!(decompress(&sent).as_deref(), Some(effects));
            assert!(sent.bytes.len() <= effects.len());
        }
        let sent = compress(message(&[7; 100_000]), &mut buffer);
        assert!(sent.bytes.len() < 1_000);
        assert!(
            decompress(&RecordBatch { uncompressed_len: sent.uncompressed_len + 1, ..sent })
                .is_none_or(|it| it.len() as u64 == sent.uncompressed_len)
        );
        assert_eq!(decompress(&RecordBatch { uncompressed_len: u64::MAX, ..sent }), None);
        assert_eq!(decompress(&RecordBatch { bytes: &sent.bytes[1..], ..sent }), None);
    }
}
