//! Parts of a reply that a [`super::ReplyBuf`] holds without copying them.

use std::sync::{Arc, LazyLock};

/// A value that the store and replies share; it is never changed while shared.
pub type SharedBytes = Arc<Vec<u8>>;

type Encode = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// Bytes of a known length, which exist already or are encoded when they are about to be sent.
#[derive(Debug)]
pub struct Piece {
    pub(super) len: usize,
    source: Source,
}

#[derive(Debug)]
enum Source {
    Shared(SharedBytes),
    Lazy(Box<LazyLock<Vec<u8>, Encode>>),
}

impl Piece {
    /// Refers to existing bytes.
    #[must_use]
    pub fn shared(bytes: SharedBytes) -> Piece {
        Piece { len: bytes.len(), source: Source::Shared(bytes) }
    }

    /// Stands for the result of `encode`, which must have exactly `len` bytes.
    pub fn lazy(len: usize, encode: impl FnOnce() -> Vec<u8> + Send + 'static) -> Piece {
        Piece { len, source: Source::Lazy(Box::new(LazyLock::new(Box::new(encode)))) }
    }

    /// Its length in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.len
    }

    /// Its bytes. A lazy piece keeps them from the first call on.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match &self.source {
            Source::Shared(bytes) => &bytes[..self.len],
            Source::Lazy(bytes) => &bytes[..self.len],
        }
    }

    pub(super) fn is_lazy(&self) -> bool {
        matches!(self.source, Source::Lazy(_))
    }
}
