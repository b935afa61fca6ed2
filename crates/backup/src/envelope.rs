//! The versioned, compressed and checksummed wrapper around every file in a location.
//!
//! The checksum covers the file's name, so a renamed or swapped file counts as damaged.

use crc_fast::{CrcAlgorithm, Digest};

use crate::error::{Error, Result};

const MAGIC: &[u8; 8] = b"TREFOILB";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 32;
/// LZ4 cannot expand its input by more than this factor.
const EXPANSION_MAX: u64 = 255;

/// Returns the bytes of the file `name` with this content.
#[must_use]
pub fn seal(name: &str, content: &[u8]) -> Vec<u8> {
    let mut file = vec![0; HEADER_BYTES + lz4_flex::block::get_maximum_output_size(content.len())];
    let packed = lz4_flex::block::compress_into(content, &mut file[HEADER_BYTES..])
        .expect("the buffer has the maximum output size");
    file.truncate(HEADER_BYTES + packed);
    file[..8].copy_from_slice(MAGIC);
    file[12..16].copy_from_slice(&VERSION.to_le_bytes());
    file[16..24].copy_from_slice(&(packed as u64).to_le_bytes());
    file[24..32].copy_from_slice(&(content.len() as u64).to_le_bytes());
    let checksum = checksum(name, &file[12..]);
    file[8..12].copy_from_slice(&checksum);
    file
}

/// Checks the file `name` and returns its content.
///
/// # Errors
/// The file is truncated, damaged or from a newer release.
pub fn open(name: &str, file: &[u8]) -> Result<Vec<u8>> {
    let damaged = || Error::Damaged(name.into());
    let Some((header, packed)) = file.split_first_chunk::<HEADER_BYTES>() else {
        return Err(Error::Truncated(name.into()));
    };
    let length = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| header[at + i]));
    if !header.starts_with(MAGIC) {
        return Err(damaged());
    }
    if header[8..12] != checksum(name, &file[12..]) {
        let is_short = (packed.len() as u64) < length(16);
        return Err(if is_short { Error::Truncated(name.into()) } else { damaged() });
    }
    let version = u32::from_le_bytes(std::array::from_fn(|i| header[12 + i]));
    if version != VERSION {
        return Err(Error::Version(name.into(), version));
    }
    if length(24) > packed.len() as u64 * EXPANSION_MAX {
        return Err(damaged());
    }
    let mut content = vec![0; length(24) as usize];
    match lz4_flex::block::decompress_into(packed, &mut content) {
        Ok(len) if len == content.len() => Ok(content),
        _ => Err(damaged()),
    }
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 4] {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(name.as_bytes());
    digest.update(bytes);
    (digest.finalize() as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_truncation_and_rename_is_detected() {
        let content = b"some content, some content, some content";
        let file = seal("a", content);
        assert_eq!(open("a", &file).unwrap(), content);
        assert!(matches!(open("b", &file), Err(Error::Damaged(_))));
        for bit in 0..file.len() * 8 {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open("a", &flipped).is_err(), "bit {bit}");
            assert!(matches!(open("a", &file[..bit / 8]), Err(Error::Truncated(_))));
        }
    }

    #[test]
    fn a_valid_checksum_does_not_excuse_a_newer_version_or_an_absurd_length() {
        for (at, expected) in [(12, "format version 2"), (30, "damaged")] {
            let mut file = seal("a", &[0; 100_000]);
            assert!(open("a", &file).is_ok());
            file[at] = 2;
            let checksum = checksum("a", &file[12..]);
            file[8..12].copy_from_slice(&checksum);
            assert!(open("a", &file).unwrap_err().to_string().contains(expected));
        }
    }
}
