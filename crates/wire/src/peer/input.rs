//! A cursor over untrusted little-endian bytes.
//!
//! Every read is bounds-checked, and returns `None` if the input is truncated or invalid.

use trefoil_clock::{ClusterId, Epoch, EpochEntry, Hlc, Lsn, NodeId, Position, ShardId};

use super::message::{Fence, SnapshotId};

/// A read position in a message.
pub(super) struct Input<'a> {
    rest: &'a [u8],
}

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Input<'a> {
        Input { rest: bytes }
    }

    /// Consumes and returns all remaining bytes.
    pub(super) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, tail) = self.rest.split_first_chunk::<N>()?;
        self.rest = tail;
        Some(*head)
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }

    /// Reads a boolean. Bytes other than 0 and 1 are invalid.
    pub(super) fn flag(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    pub(super) fn lsn(&mut self) -> Option<Lsn> {
        self.u64().map(Lsn)
    }

    pub(super) fn hlc(&mut self) -> Option<Hlc> {
        self.u64().map(Hlc)
    }

    pub(super) fn snapshot(&mut self) -> Option<SnapshotId> {
        self.u128().map(SnapshotId)
    }

    pub(super) fn position(&mut self) -> Option<Position> {
        Some(Position { epoch: Epoch(self.u64()?), lsn: self.lsn()? })
    }

    pub(super) fn fence(&mut self) -> Option<Fence> {
        Some(Fence {
            cluster: ClusterId(self.u128()?),
            shard: ShardId(self.u32()?),
            epoch: Epoch(self.u64()?),
            sender: NodeId(self.u128()?),
        })
    }

    /// Reads an epoch table without checking its order, which the receiver must do. The count is
    /// checked against the input's length before anything is allocated.
    pub(super) fn epochs(&mut self) -> Option<Vec<EpochEntry>> {
        let count = self.u32()? as usize;
        if self.rest.len() / EPOCH_ENTRY_BYTES < count {
            return None;
        }
        (0..count).map(|_| self.epoch_entry()).collect()
    }

    fn epoch_entry(&mut self) -> Option<EpochEntry> {
        Some(EpochEntry {
            epoch: Epoch(self.u64()?),
            leader: NodeId(self.u128()?),
            first_lsn: self.lsn()?,
        })
    }
}

/// The encoded size of one entry of an epoch table.
const EPOCH_ENTRY_BYTES: usize = 32;
