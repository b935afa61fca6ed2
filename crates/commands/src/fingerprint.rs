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
            self.0.update(&(part.len() as u64).to_le_bytes());
            self.0.update(part);
        }
        self
    }

    /// The whole digest.
    #[must_use]
    pub fn bytes(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// The key that stores the request's reply, in the slot of another key.
    #[must_use]
    pub fn reply_key(self, beside: &[u8]) -> Vec<u8> {
        let digest = self.bytes();
        let name = u128::from_be_bytes(std::array::from_fn(|at| digest[at]));
        trefoil_store::once::reply_key(beside, name)
    }
}
