//! Keys in which the server keeps its own state beside a client's key.
//!
//! They are never evicted, raise no notifications and do not appear in the changes feed.

use crate::once::is_reply_key;
use crate::slot::{slot_of, tag_in_slot};

const CHECKPOINT_PREFIX: &str = "trefoil:changes:";

/// The key that holds the position of a changes slot, in the hash slot of its stream.
#[must_use]
pub fn checkpoint_key(stream: &[u8], slot_id: u64) -> Vec<u8> {
    format!("{CHECKPOINT_PREFIX}{{{}}}:{slot_id:016x}", tag_in_slot(slot_of(stream))).into_bytes()
}

/// Whether a key holds the position of a changes slot.
#[must_use]
pub fn is_checkpoint_key(key: &[u8]) -> bool {
    let Some([b'{', rest @ ..]) = key.strip_prefix(CHECKPOINT_PREFIX.as_bytes()) else {
        return false;
    };
    let Some(([tag @ .., b'}', b':'], id)) = rest.split_last_chunk::<16>() else { return false };
    !tag.is_empty()
        && tag.iter().all(u8::is_ascii_digit)
        && id.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether a key holds such a position or a stored reply.
#[must_use]
pub fn is_internal_key(key: &[u8]) -> bool {
    is_reply_key(key) || is_checkpoint_key(key)
}
