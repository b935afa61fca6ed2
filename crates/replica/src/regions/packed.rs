//! What one region tells another, made shorter for long links: a block of LZ4, unless that is no gain.

use std::borrow::Cow;

use lz4_flex::block;
use trefoil_wire::peer::Tell;

/// Fewer bytes are sent as they are.
const PACKED_LEN_MIN: usize = 256;
/// A block of LZ4 is at most so many times shorter than what it stands for.
const RATIO_MAX: usize = 255;

/// A message whose effects are as they are, with shorter ones; `packed` is where these are.
pub(crate) fn pack<'p>(tell: Tell<'p>, packed: &'p mut Vec<u8>) -> Tell<'p> {
    if tell.bytes.len() >= PACKED_LEN_MIN {
        *packed = block::compress(tell.bytes);
        if packed.len() < tell.bytes.len() {
            return Tell { len: tell.bytes.len() as u64, bytes: packed, ..tell };
        }
    }
    tell
}

/// The effects of a message. None: they are damaged.
#[must_use]
pub fn unpack<'p>(tell: &Tell<'p>) -> Option<Cow<'p, [u8]>> {
    let Tell { len, bytes, .. } = *tell;
    let len = usize::try_from(len).ok()?;
    if len == 0 {
        return Some(bytes.into());
    }
    // Whoever says that it is longer asks for memory, not to be understood.
    let is_possible = len <= bytes.len().saturating_mul(RATIO_MAX);
    let unpacked = is_possible.then(|| block::decompress(bytes, len).ok()).flatten()?;
    Some(unpacked.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tell(bytes: &[u8]) -> Tell<'_> {
        Tell { sent_ms: 5, bytes, ..Tell::default() }
    }

    #[test]
    fn what_is_packed_is_unpacked_and_damage_is_found() {
        let mut packed = Vec::new();
        for effects in [&b"short"[..], &[7; 100_000], &(0..=255).collect::<Vec<u8>>()] {
            let told = pack(tell(effects), &mut packed);
            assert_eq!(unpack(&told).as_deref(), Some(effects));
            assert!(told.bytes.len() <= effects.len());
        }
        let told = pack(tell(&[7; 100_000]), &mut packed);
        assert!(told.bytes.len() < 1_000);
        assert!(
            unpack(&Tell { len: told.len + 1, ..told })
                .is_none_or(|it| it.len() as u64 == told.len)
        );
        assert_eq!(unpack(&Tell { len: u64::MAX, ..told }), None);
        assert_eq!(unpack(&Tell { bytes: &told.bytes[1..], ..told }), None);
    }
}
