//! The end of a payload: the version of the format, and a checksum.

use super::checksum::crc64;

/// Redis 7.0.
pub(super) const REDIS_7_0: u16 = 10;
/// Redis 7.4.
pub(super) const REDIS_7_4: u16 = 12;
/// The version of Redis 7.2. Valkey reads nothing newer of Redis's line.
pub const REDIS_7: u16 = 11;
/// Valkey 9.
pub(super) const VALKEY_9: u16 = 80;

/// The payload without its footer. None: it is damaged, or too new.
///
/// Versions between those of Redis 7 and Valkey are of later Redis. What they write differently has forms of its
/// own, so a form that is known means what it says.
pub(super) fn open(payload: &[u8]) -> Option<&[u8]> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let (body, version) = checked.split_last_chunk()?;
    let is_known = (1..=VALKEY_9).contains(&u16::from_le_bytes(*version));
    (is_known && crc64(checked) == u64::from_le_bytes(*checksum)).then_some(body)
}

/// Adds the footer to a value that is written already.
#[must_use]
pub fn seal(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64(&body);
    body.extend_from_slice(&checksum.to_le_bytes());
    body
}
