//! The versioned, compressed, checksummed and optionally encrypted wrapper around every file.
//!
//! The checksum and the authentication tag cover the file's name, so a renamed or swapped file
//! counts as damaged. The checksum needs no key, which tells damage from a wrong key.

use crc_fast::{CrcAlgorithm, Digest};

use crate::error::{Error, KeyProblem, Result};
use crate::keys::{Keys, PREFIX_BYTES, TAG_BYTES};

const MAGIC: &[u8; 8] = b"TREFOILB";
const VERSION_PLAIN: u32 = 1;
const VERSION_ENCRYPTED: u32 = 2;
const HEADER_BYTES: usize = 32;
/// LZ4 cannot expand its input by more than this factor.
const EXPANSION_MAX: u64 = 255;

/// Returns the bytes of the file `name` with this content.
#[must_use]
pub fn seal(keys: &Keys, name: &str, content: &[u8]) -> Vec<u8> {
    let (version, start, tag_bytes) = match keys.current() {
        Some(_) => (VERSION_ENCRYPTED, HEADER_BYTES + PREFIX_BYTES, TAG_BYTES),
        None => (VERSION_PLAIN, HEADER_BYTES, 0),
    };
    let packed_max = lz4_flex::block::get_maximum_output_size(content.len());
    let mut file = vec![0; start + packed_max + tag_bytes];
    let packed = lz4_flex::block::compress_into(content, &mut file[start..])
        .expect("the buffer has the maximum output size");
    file.truncate(start + packed);
    let body_bytes = file.len() + tag_bytes - HEADER_BYTES;
    file[..8].copy_from_slice(MAGIC);
    file[12..16].copy_from_slice(&version.to_le_bytes());
    file[16..24].copy_from_slice(&(body_bytes as u64).to_le_bytes());
    file[24..32].copy_from_slice(&(content.len() as u64).to_le_bytes());
    if let Some(key) = keys.current() {
        let prefix = key.new_prefix();
        file[HEADER_BYTES..start].copy_from_slice(&prefix);
        let tag = key.encrypt(&prefix, &associated_data(name, &file), &mut file[start..]);
        file.extend_from_slice(tag.as_ref());
    }
    assert_eq!(file.len(), HEADER_BYTES + body_bytes, "the header has the size of the body");
    let checksum = checksum(name, &file[12..]);
    file[8..12].copy_from_slice(&checksum);
    file
}

/// Checks the file `name` and returns its content.
///
/// # Errors
/// The file is truncated, damaged or from a newer release, or it does not fit the keys.
pub fn open(keys: &Keys, name: &str, mut file: Vec<u8>) -> Result<Vec<u8>> {
    let damaged = || Error::Damaged(name.into());
    let locked = |problem| Error::Key(name.into(), problem);
    let Some(&header) = file.first_chunk::<HEADER_BYTES>() else {
        return Err(Error::Truncated(name.into()));
    };
    let length = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| header[at + i]));
    if !header.starts_with(MAGIC) {
        return Err(damaged());
    }
    if header[8..12] != checksum(name, &file[12..]) {
        let is_short = ((file.len() - HEADER_BYTES) as u64) < length(16);
        return Err(if is_short { Error::Truncated(name.into()) } else { damaged() });
    }
    let body = &mut file[HEADER_BYTES..];
    let packed = match version(&header) {
        VERSION_PLAIN if keys.accepts_unencrypted() => body,
        VERSION_PLAIN => return Err(locked(KeyProblem::Unencrypted)),
        VERSION_ENCRYPTED => {
            let (prefix, data) = body.split_first_chunk_mut().ok_or_else(damaged)?;
            let key = keys.find(prefix).map_err(locked)?;
            key.decrypt(prefix, &associated_data(name, &header), data).ok_or_else(damaged)?
        }
        version => return Err(Error::Version(name.into(), version)),
    };
    if length(24) > packed.len() as u64 * EXPANSION_MAX {
        return Err(damaged());
    }
    let mut content = vec![0; length(24) as usize];
    match lz4_flex::block::decompress_into(packed, &mut content) {
        Ok(len) if len == content.len() => Ok(content),
        _ => Err(damaged()),
    }
}

/// Whether a file claims to be encrypted with the key for new files.
pub(crate) fn has_current_key(keys: &Keys, file: &[u8]) -> bool {
    file.split_first_chunk().zip(keys.current()).is_some_and(|((header, body), key)| {
        version(header) == VERSION_ENCRYPTED && key.is_named_by(body)
    })
}

fn version(header: &[u8; HEADER_BYTES]) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|i| header[12 + i]))
}

fn associated_data(name: &str, file: &[u8]) -> Vec<u8> {
    [&file[12..HEADER_BYTES], name.as_bytes()].concat()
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

    const CONTENT: &[u8] = b"some content, some content, some content";

    /// A key file with one line for each word. A digit stands for a key.
    fn keys(lines: &str) -> Keys {
        let line = |word: &str| if word.len() == 1 { word.repeat(64) } else { word.into() };
        Keys::parse(&Vec::from_iter(lines.split(' ').map(line)).join("\n")).unwrap()
    }

    fn with_valid_checksum(name: &str, mut file: Vec<u8>) -> Vec<u8> {
        let checksum = checksum(name, &file[12..]);
        file[8..12].copy_from_slice(&checksum);
        file
    }

    #[test]
    fn every_flipped_bit_truncation_and_rename_is_detected() {
        for keys in [Keys::default(), keys("1")] {
            let file = seal(&keys, "a", CONTENT);
            assert_eq!(open(&keys, "a", file.clone()).unwrap(), CONTENT);
            assert!(matches!(open(&keys, "b", file.clone()), Err(Error::Damaged(_))));
            for bit in 0..file.len() * 8 {
                let mut flipped = file.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(open(&keys, "a", flipped).is_err(), "bit {bit}");
                let short = file[..bit / 8].to_vec();
                assert!(matches!(open(&keys, "a", short), Err(Error::Truncated(_))));
            }
        }
    }

    #[test]
    fn a_valid_checksum_does_not_excuse_a_newer_version_or_an_absurd_length() {
        for (at, expected) in [(12, "format version 3"), (30, "damaged")] {
            let mut file = seal(&Keys::default(), "a", &[0; 100_000]);
            file[at] = 3;
            let error = open(&Keys::default(), "a", with_valid_checksum("a", file)).unwrap_err();
            assert!(error.to_string().contains(expected));
        }
    }

    #[test]
    fn a_valid_checksum_does_not_excuse_any_change_to_an_encrypted_file() {
        let (keys, file) = (keys("1"), seal(&keys("1"), "a", CONTENT));
        assert!(!file.windows(7).any(|bytes| bytes == b"content"));
        assert_ne!(file[40..], seal(&keys, "a", CONTENT)[40..]);
        assert!(open(&keys, "b", with_valid_checksum("b", file.clone())).is_err());
        for bit in 12 * 8..file.len() * 8 {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&keys, "a", with_valid_checksum("a", flipped)).is_err(), "bit {bit}");
            let short = with_valid_checksum("a", file[..bit / 8].to_vec());
            assert!(open(&keys, "a", short).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_file_opens_only_if_the_key_file_lists_its_key() {
        let read = |writer: &Keys, reader: &Keys| match open(reader, "a", seal(writer, "a", b"x")) {
            Ok(content) => Ok(content),
            Err(Error::Key(_, problem)) => Err(problem),
            Err(other) => panic!("{other}"),
        };
        let (none, one) = (Keys::default(), keys("1"));
        assert_eq!(read(&one, &keys("2 1")).unwrap(), b"x");
        assert_eq!(read(&none, &keys("2 unencrypted")).unwrap(), b"x");
        assert!(matches!(read(&one, &none), Err(KeyProblem::NoKeyFile(_))));
        assert!(matches!(read(&one, &keys("2")), Err(KeyProblem::UnknownKey(_))));
        assert!(matches!(read(&none, &one), Err(KeyProblem::Unencrypted)));
    }
}
