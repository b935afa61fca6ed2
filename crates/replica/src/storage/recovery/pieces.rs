//! Loads a snapshot in parallel.
//!
//! A piece covers part of one stripe, so threads rarely contend. A large collection spans several
//! pieces, which one thread loads in order.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use trefoil_log::{DiskFile, PieceRef, SnapshotError, SnapshotReader};
use trefoil_store::Keyspace;
use trefoil_store::apply::load_piece;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::Writer;

use crate::storage::data_dir::{NAMES_TABLE, PROGRESS_TABLE};

/// Pieces that a thread claims at a time. They mostly belong to neighboring stripes.
const TAKEN: usize = 8;

/// Loads all pieces and returns how many keys they hold.
pub(super) fn load<F: DiskFile>(
    snapshot: &SnapshotReader<F>,
    keyspace: &Keyspace,
    threads: usize,
) -> Result<u64, SnapshotError> {
    let pieces = snapshot.index()?;
    let threads = threads.min(pieces.len().div_ceil(TAKEN)).max(1);
    let loader = Loader {
        snapshot,
        keyspace,
        pieces,
        next: AtomicUsize::new(0),
        failed: AtomicBool::new(false),
    };
    thread::scope(|scope| {
        let loaders: Vec<_> = (1..threads)
            .map(|tally| {
                scope.spawn({
                    let loader = &loader;
                    move || loader.run(tally)
                })
            })
            .collect();
        let mut keys = loader.run(0);
        for thread in loaders {
            let loaded = thread.join().expect("loading a piece does not panic");
            keys = keys.and_then(|keys| Ok(keys + loaded?));
        }
        keys
    })
}

struct Loader<'a, F> {
    snapshot: &'a SnapshotReader<F>,
    keyspace: &'a Keyspace,
    pieces: Vec<PieceRef>,
    next: AtomicUsize,
    failed: AtomicBool,
}

impl<F: DiskFile> Loader<'_, F> {
    /// Loads pieces until none is left, or another thread has failed.
    fn run(&self, tally: usize) -> Result<u64, SnapshotError> {
        let mut writer = Writer::new(tally, 1);
        // Set the entries' access time to the snapshot's end, so that they don't look long idle.
        writer.now_ms = self.snapshot.footer().end.hlc.millis();
        let (mut buffer, mut keys) = (Vec::new(), 0);
        while !self.failed.load(Relaxed) {
            let first = self.next.fetch_add(TAKEN, Relaxed);
            if first >= self.pieces.len() {
                break;
            }
            for piece in &self.pieces[self.whole_from(first)..self.whole_from(first + TAKEN)] {
                match self.load(piece, &mut writer, &mut buffer) {
                    Ok(loaded) => keys += loaded,
                    Err(error) => {
                        self.failed.store(true, Relaxed);
                        return Err(error);
                    }
                }
            }
        }
        Ok(keys)
    }

    /// The first piece from `at` on that does not continue the range of the one before it.
    fn whole_from(&self, at: usize) -> usize {
        let range = |piece: &PieceRef| (piece.head.table, piece.head.lo);
        let continues = |&at: &usize| range(&self.pieces[at]) == range(&self.pieces[at - 1]);
        let end = self.pieces.len();
        if at == 0 { 0 } else { (at..end).find(|at| !continues(at)).unwrap_or(end) }
    }

    fn load(
        &self,
        piece: &PieceRef,
        writer: &mut Writer,
        buffer: &mut Vec<u8>,
    ) -> Result<u64, SnapshotError> {
        let damaged = SnapshotError::Piece { offset: piece.offset };
        let payload = self.snapshot.read_piece(piece, buffer)?;
        if piece.head.table == NAMES_TABLE {
            let (version, names) = payload.split_first_chunk().ok_or(damaged)?;
            let damaged = SnapshotError::Piece { offset: piece.offset };
            let names: [u8; TABLES as usize] = names.try_into().map_err(|_| damaged)?;
            if names.iter().any(|&table| table >= TABLES) {
                return Err(SnapshotError::Piece { offset: piece.offset });
            }
            self.keyspace.restore_names(names, u64::from_le_bytes(*version));
            return Ok(0);
        }
        if piece.head.table == PROGRESS_TABLE {
            return self.keyspace.restore_standing(payload).map(|()| 0).map_err(|_| damaged);
        }
        load_piece(self.keyspace, writer, payload).map_err(|_| damaged)
    }
}
