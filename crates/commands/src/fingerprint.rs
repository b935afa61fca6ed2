//! A digest of a list of strings, which identifies a request that may be repeated.

use ring::digest::{Context, SHA256};

/// SHA-256 of strings that are each preceded by their length.
#[derive(Clone)]
pub struct Fingerprint(Context);

impl Fingerprint {
    /// Starts a list.
    pub fn of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Fingerprint {
        Fingerprint(Context::new(&SHA256)).with(parts)
    }

    /// Appends to the list.
    #[must_use]
    pub fn with<'a>(mut self, parts: impl IntoIterator<Item = &'a [u8]>) -> Fingerprint {
        for part in parts {
            self.push(part);
        }
        self
    }

    /// Appends one string.
    pub(crate) fn push(&mut self, part: &[u8]) {
        self.0.update(&(part.len() as u64).to_le_bytes());
        self.0.update(part);
    }

    /// The first half of the digest.
    pub(crate) fn truncated(self) -> u128 {
        let digest = self.bytes();
        u128::from_be_bytes(std::array::from_fn(|at| digest[at]))
    }

    /// The whole digest.
    #[must_use]
    pub fn bytes(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// The key that stores the request's reply, in the slot of another key.
    #[must_use]
    pub fn reply_key(self, beside: &[u8]) -> Vec<u8> {
        trefoil_store::once::reply_key(beside, self.truncated())
    }
}
