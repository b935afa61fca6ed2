//! Errors of the control log, and the state that each one leaves it in.

use std::io;

use thiserror::Error;
use trefoil_clock::NodeId;

use super::CONTROL_LOG;
use super::contents::SequenceError;

/// The evidence that synced data is corrupt.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ControlFault {
    /// The header is invalid. It cannot be torn, because it was synced before the file was renamed.
    #[error("the file's header is damaged")]
    Header,
    /// The first batch is invalid. It too was synced before the file was renamed.
    #[error("the file's first batch is damaged")]
    FirstBatch,
    /// A later frame is intact, and it was written only after the bad batch had been synced.
    #[error("batch {missing} is damaged, but the later batch {found} is intact")]
    Batch {
        /// The sequence number of the bad batch.
        missing: u64,
        /// The sequence number of the intact frame after it.
        found: u64,
    },
    /// The checksum is valid, but the records cannot be decoded or applied.
    #[error("batch {seq} is malformed")]
    Malformed {
        /// The batch's sequence number.
        seq: u64,
    },
}

/// Why the store could not be opened or written.
#[derive(Debug, Error)]
pub enum ControlLogError {
    /// Synced data is corrupt. Nothing was changed.
    #[error(
        "{CONTROL_LOG} is damaged at byte {offset}: {fault}. Nothing was changed. The node may \
         have lost a Raft vote, so it must not vote again under the same ID: remove it from \
         its cluster, then join it again with an empty data directory"
    )]
    Damaged {
        /// The byte offset of the corruption.
        offset: u64,
        /// The evidence for it.
        fault: ControlFault,
    },
    /// The file belongs to another node. Nothing was changed.
    #[error(
        "{CONTROL_LOG} belongs to node {found}, not to node {expected}; data directories must not be mixed"
    )]
    Foreign {
        /// The node ID in the file.
        found: NodeId,
        /// This node's ID.
        expected: NodeId,
    },
    /// The file has a newer format version. Nothing was changed.
    #[error(
        "{CONTROL_LOG} has format version {version}, which this program cannot read; use the newer program"
    )]
    Version {
        /// The file's format version.
        version: u32,
    },
    /// The caller's records cannot be applied to the current state. Nothing was changed.
    #[error("the records were not written to {CONTROL_LOG}: {0}")]
    SequenceError(#[from] SequenceError),
    /// The batch is too large for the length field of its header. Nothing was changed.
    #[error("a batch of {bytes} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The batch's size in bytes.
        bytes: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The disk is full. Nothing was changed, and the batch can be retried.
    #[error("the disk is full: {CONTROL_LOG} cannot grow; make space")]
    NoSpace,
    /// Any other I/O error. Nothing was changed, and the batch can be retried.
    #[error("cannot read or write {CONTROL_LOG}: {source}")]
    Io {
        /// The underlying error.
        source: io::Error,
    },
    /// A sync failed, and the kernel may have dropped the dirty pages. Stop the node and reopen the
    /// store.
    #[error("syncing {CONTROL_LOG} failed: {source}; nothing more is written, restart the node")]
    SyncFailed {
        /// The underlying error.
        source: io::Error,
    },
    /// An earlier sync failed.
    #[error("{CONTROL_LOG} is read-only after a failed sync; restart the node")]
    Stopped,
}

impl ControlLogError {
    /// Whether the store rejects all further writes.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, ControlLogError::SyncFailed { .. } | ControlLogError::Stopped)
    }

    pub(super) fn io(source: io::Error) -> ControlLogError {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ControlLogError::NoSpace,
            _ => ControlLogError::Io { source },
        }
    }

    pub(super) fn sync(source: io::Error) -> ControlLogError {
        ControlLogError::SyncFailed { source }
    }
}
