//! Hash slots: the CRC16 of a key or its `{tag}`, as in Redis Cluster (XMODEM polynomial 0x1021).

/// The number of hash slots.
pub const SLOTS: u16 = 16_384;

const POLYNOMIAL: u16 = 0x1021;

/// `TABLES[k][b]` is the CRC of byte `b` followed by `k` zero bytes. The tables allow processing
/// eight bytes per step.
const TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ POLYNOMIAL } else { crc << 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut k = 1;
    while k < 8 {
        let mut byte = 0;
        while byte < 256 {
            let shorter = tables[k - 1][byte];
            tables[k][byte] = (shorter << 8) ^ tables[0][(shorter >> 8) as usize];
            byte += 1;
        }
        k += 1;
    }
    tables
}

/// CRC16/XMODEM of `bytes`, eight bytes at a time.
#[inline]
fn crc16(bytes: &[u8]) -> u16 {
    let mut crc = 0u16;
    let (chunks, rest) = bytes.as_chunks::<8>();
    for c in chunks {
        crc = TABLES[7][(c[0] ^ (crc >> 8) as u8) as usize]
            ^ TABLES[6][(c[1] ^ crc as u8) as usize]
            ^ TABLES[5][c[2] as usize]
            ^ TABLES[4][c[3] as usize]
            ^ TABLES[3][c[4] as usize]
            ^ TABLES[2][c[5] as usize]
            ^ TABLES[1][c[6] as usize]
            ^ TABLES[0][c[7] as usize];
    }
    for &byte in rest {
        crc = (crc << 8) ^ TABLES[0][((crc >> 8) as u8 ^ byte) as usize];
    }
    crc
}

/// Searches for `{` eight bytes at a time. A shorter key is not searched.
#[inline]
fn may_have_tag(key: &[u8]) -> bool {
    const EACH_BYTE: u64 = u64::MAX / 0xff;
    let has_brace = |word: &[u8; 8]| {
        let zeroed = u64::from_ne_bytes(*word) ^ (EACH_BYTE * u64::from(b'{'));
        zeroed.wrapping_sub(EACH_BYTE) & !zeroed & (EACH_BYTE * 0x80) != 0
    };
    key.last_chunk().is_none_or(has_brace) || key.as_chunks().0.iter().any(has_brace)
}

/// The part of a key that determines its slot: the bytes between the first `{` and the next `}` if
/// there are any, and otherwise the whole key.
#[inline]
fn hashed_part(key: &[u8]) -> &[u8] {
    if !may_have_tag(key) {
        return key;
    }
    let Some(open) = key.iter().position(|&b| b == b'{') else { return key };
    match key[open + 1..].iter().position(|&b| b == b'}') {
        Some(len) if len > 0 => &key[open + 1..open + 1 + len],
        _ => key,
    }
}

/// The slot of a key, `0..SLOTS`.
#[inline]
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    crc16(hashed_part(key)) & (SLOTS - 1)
}

/// The smallest number that, as a hash tag, puts a key into this slot.
#[must_use]
pub(crate) fn tag_in_slot(slot: u16) -> u32 {
    static TAGS: std::sync::LazyLock<Vec<u32>> = std::sync::LazyLock::new(|| {
        let mut tags = vec![0; SLOTS.into()];
        // Every slot has a tag below this bound.
        for tag in (0..110_000_u32).rev() {
            tags[usize::from(slot_of(tag.to_string().as_bytes()))] = tag;
        }
        tags
    });
    TAGS[usize::from(slot)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        for slot in 0..SLOTS {
            assert_eq!(slot_of(format!("a{{{}}}b", tag_in_slot(slot)).as_bytes()), slot);
        }
    }

    #[test]
    fn a_tag_is_found_at_every_offset() {
        for filler in [0, b'z', b'|', 0xfb, 0xff] {
            for (before, after) in (0..400).map(|both| (both / 20, both % 20)) {
                let key = [&vec![filler; before][..], b"{t}", &vec![filler; after]].concat();
                assert_eq!(hashed_part(&key), b"t");
            }
        }
    }

    #[test]
    fn crc16_matches_its_standard_check_value() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
    }

    #[test]
    fn known_keys_hash_to_the_same_slots_as_in_redis_cluster() {
        assert_eq!(slot_of(b"foo"), 12_182);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") & (SLOTS - 1));
        assert_eq!(slot_of(b"foo{{bar}}zap"), crc16(b"{bar") & (SLOTS - 1));
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
    }

    #[test]
    fn the_eight_byte_crc_equals_the_bytewise_crc() {
        let bytes: Vec<u8> = (0..100u8).map(|i| i.wrapping_mul(37)).collect();
        for len in 0..bytes.len() {
            let slow = bytes[..len].iter().fold(0u16, |crc, &byte| {
                (crc << 8) ^ TABLES[0][((crc >> 8) as u8 ^ byte) as usize]
            });
            assert_eq!(crc16(&bytes[..len]), slow);
        }
    }
}
