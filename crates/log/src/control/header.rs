//! The file header: the owning node, and the first batch number and entry index.

use trefoil_clock::NodeId;

use super::error::{ControlFault, ControlLogError};
use crate::cursor::Cursor;
use crate::frame::crc32c;

/// The size of the header, and the offset of the first batch.
pub(super) const FILE_HEADER_BYTES: usize = 48;

const MAGIC: [u8; 8] = *b"TREFOILC";
/// The format of new files. Versions 1 and 2 differ only in the encoding of the opaque bytes.
pub const CONTROL_LOG_VERSION: u32 = 2;
const COVERED: usize = FILE_HEADER_BYTES - 4;

/// The file's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FileHeader {
    pub(super) version: u32,
    pub(super) node: NodeId,
    /// The first batch's sequence number, at least 1. Numbering continues across rewrites.
    pub(super) first_seq: u64,
    /// The index at which this file's entries start.
    pub(super) first_index: u64,
}

impl FileHeader {
    pub(super) fn encode(&self) -> [u8; FILE_HEADER_BYTES] {
        let mut bytes = [0; FILE_HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&self.version.to_le_bytes());
        bytes[12..28].copy_from_slice(&self.node.0.to_le_bytes());
        bytes[28..36].copy_from_slice(&self.first_seq.to_le_bytes());
        bytes[36..44].copy_from_slice(&self.first_index.to_le_bytes());
        let crc = crc32c(&bytes[..COVERED]);
        bytes[COVERED..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the header at the start of `bytes`.
    pub(super) fn decode(bytes: &[u8]) -> Result<FileHeader, ControlLogError> {
        let damaged = ControlLogError::Damaged { offset: 0, fault: ControlFault::Header };
        FileHeader::parse(bytes).unwrap_or(Err(damaged))
    }

    fn parse(bytes: &[u8]) -> Option<Result<FileHeader, ControlLogError>> {
        let crc = crc32c(bytes.get(..COVERED)?);
        let mut cursor = Cursor::new(bytes);
        if cursor.take(MAGIC.len())? != MAGIC {
            return None;
        }
        let version = cursor.u32()?;
        let header = FileHeader {
            version,
            node: NodeId(cursor.u128()?),
            first_seq: cursor.u64()?,
            first_index: cursor.u64()?,
        };
        // Check the CRC first, so that a flipped bit is not mistaken for a newer version.
        if cursor.u32()? != crc {
            return None;
        }
        Some(if (1..=CONTROL_LOG_VERSION).contains(&version) {
            Ok(header)
        } else {
            Err(ControlLogError::Version { version })
        })
    }
}
