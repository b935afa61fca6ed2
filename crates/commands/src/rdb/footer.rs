//! The footer of a DUMP payload: the RDB version and a checksum.

use super::checksum::crc64;

/// The RDB version of Redis 7.0.
pub(super) const REDIS_7_0: u16 = 10;
/// The RDB version of Redis 7.4.
pub(super) const REDIS_7_4: u16 = 12;
/// The RDB version of Redis 7.2, which is the newest Redis version that Valkey reads.
pub const REDIS_7: u16 = 11;
/// The RDB version of Valkey 9.
pub(super) const VALKEY_9: u16 = 80;

/// Verifies and strips the footer. Returns `None` if the payload is corrupt or too new.
///
/// The versions between those of Redis 7 and Valkey belong to later Redis releases. They use
/// separate type bytes for any encoding that they change, so a known type byte keeps its meaning.
pub(super) fn open(payload: &[u8]) -> Option<&[u8]> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let (body, version) = checked.split_last_chunk()?;
    let is_known = (1..=VALKEY_9).contains(&u16::from_le_bytes(*version));
    (is_known && crc64(checked) == u64::from_le_bytes(*checksum)).then_some(body)
}

/// Appends the footer to a serialized value.
#[must_use]
pub fn seal(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64(&body);
    body.extend_from_slice(&checksum.to_le_bytes());
    body
}
