//! A short stand-in for a key's name, for links. A name can be far longer than a URL.

use std::fmt;
use std::hash::{DefaultHasher, Hasher as _};

/// A longer name has no reference, because it is hashed under a lock and sent to each replica.
const NAME_BYTES_MAX: usize = 1 << 20;

/// Lets the node that has listed a key find it again, with INSPECT NAME.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyRef {
    /// The cursor of the scan step that has found the key, or 0 for a key in the conflict log.
    pub cursor: u64,
    hash: u64,
}

impl KeyRef {
    /// `None` if the name is too long.
    #[must_use]
    pub fn new(name: &[u8], cursor: u64) -> Option<KeyRef> {
        (name.len() <= NAME_BYTES_MAX).then(|| {
            let mut hasher = DefaultHasher::new();
            hasher.write(name);
            KeyRef { cursor, hash: hasher.finish() }
        })
    }

    /// Reads the displayed form.
    #[must_use]
    pub fn parse(text: &str) -> Option<KeyRef> {
        let (cursor, hash) = text.split_once('-')?;
        Some(KeyRef { cursor: cursor.parse().ok()?, hash: hash.parse().ok()? })
    }
}

impl fmt::Display for KeyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.cursor, self.hash)
    }
}
