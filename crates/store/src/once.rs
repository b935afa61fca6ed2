//! The keys that hold the replies of ONCE and XADD IDMP (`docs/formats/once.md`).
//!
//! They are ordinary strings with a deadline, but raise no notifications. They are never evicted,
//! because a retry would then run its command again.

use crate::slot::{slot_of, tag_in_slot};

const PREFIX: &str = "trefoil:once:";

/// The key with this name in the slot of another key.
#[must_use]
pub fn reply_key(beside: &[u8], name: u128) -> Vec<u8> {
    format!("{PREFIX}{{{}}}:{name:032x}", tag_in_slot(slot_of(beside))).into_bytes()
}

/// Whether a key holds a stored reply.
#[must_use]
pub fn is_reply_key(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}
