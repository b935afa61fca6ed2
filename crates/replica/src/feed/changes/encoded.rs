//! The events of a batch on their way to a connection.

use std::sync::Arc;

use trefoil_wire::resp::{Piece, ReplyBuf};

/// Events in RESP. The parts of large values take no memory until they are sent.
#[derive(Default, Debug)]
pub struct Encoded {
    pieces: Vec<Piece>,
    size: usize,
}

impl Encoded {
    /// The length in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// Appends the events to a connection's output.
    pub fn write_to(self, out: &mut ReplyBuf) {
        self.pieces.into_iter().for_each(|piece| out.extend_piece(piece));
    }

    /// Encodes all events at once.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.size);
        self.pieces.into_iter().for_each(|piece| bytes.extend_from_slice(piece.bytes()));
        bytes
    }

    pub(super) fn push(&mut self, piece: Piece) {
        self.size += piece.size();
        self.pieces.push(piece);
    }

    pub(super) fn append(&mut self, other: Encoded) {
        other.pieces.into_iter().for_each(|piece| self.push(piece));
    }
}

impl From<Vec<u8>> for Encoded {
    fn from(bytes: Vec<u8>) -> Encoded {
        Encoded { size: bytes.len(), pieces: vec![Piece::shared(Arc::new(bytes))] }
    }
}
