//! The snapshot container: pieces of state, each tagged with the LSN at which it was captured.
//!
//! A piece's payload is opaque here. A snapshot is written as `snap-<start LSN>.part`, then renamed
//! to `snap-<end LSN>.trefoil`. See docs/formats/snapshot.md.
//!
//! Invariants:
//! * A `.trefoil` file is complete and synced: its footer is the last thing written before the
//!   rename.
//! * A damaged piece is rejected. It is never mistaken for another piece.
//! * The caller must check that the log covers a snapshot's end LSN.

mod catalog;
mod check;
mod format;
mod import;
mod reader;
mod writer;

pub use self::catalog::{
    SnapshotName, highest_snapshot_epoch, list_snapshots, newest_valid, remove_unfinished,
    snapshot_name, void_snapshots_after,
};
pub(crate) use self::catalog::{is_snapshot_name, is_unfinished_name};
pub use self::check::SnapshotCheck;
pub use self::format::{PieceHead, SnapshotEnd, SnapshotFooter, SnapshotHeader};
pub use self::import::{forget_seeds, import_snapshot, seeded_until};
pub(crate) use self::import::{is_seed_mark, own, place};
pub use self::reader::{PieceRef, SnapshotError, SnapshotReader, decode_piece};
pub use self::writer::SnapshotWriter;
