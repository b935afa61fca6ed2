//! Writes a point-in-time RDB while clients keep writing.
//!
//! The first phase copies the keyspace to a spool file piece by piece, as an ordinary snapshot
//! does. The second phase recovers that copy one slice of stripes at a time: it loads a slice into
//! a private keyspace, replays the log of the first phase over it, and writes its keys. Slices are
//! independent because no effect reads another key.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write};
use std::ops::Range;
use std::thread;

use trefoil_clock::{Lsn, Shards};
use trefoil_replica::export::redis_links::{LOADING, POSITION};
use trefoil_replica::export::source::complete_slots;
use trefoil_store::apply::{apply, load_piece};
use trefoil_store::catalog::Namespace;
use trefoil_store::crdt::{Basis, Validity};
use trefoil_store::key::STRIPES;
use trefoil_store::record::Effect;
use trefoil_store::record::codec::TABLES;
use trefoil_store::slot::slot_of;
use trefoil_store::txn::Writer;
use trefoil_store::{Keyspace, walk};

use super::tail::{COMMIT_POLL, LogView, Tail};
use crate::files::RdbWriter;
use crate::scratch;

const SLICE_BYTES: u64 = 32 << 20;
const SLICES_MIN: u64 = 4;
/// Each slice reads the log again.
const SLICES_MAX: u64 = 64;

/// The data as of one committed record.
pub(super) struct Snapshot {
    pub(super) rdb: File,
    pub(super) lsn: Lsn,
    /// The table of each database at `lsn`.
    pub(super) tables: [u8; TABLES as usize],
}

/// Completes `rdb` with the node's data. The caller has pinned the log.
pub(super) fn take(
    log: LogView<'_>,
    mut rdb: RdbWriter<File>,
    keep_alive: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<Snapshot> {
    let (context, live) = (log.context, &log.context.replica.keyspace);
    // A follower numbers a record before it has applied it.
    let gate = if log.is_follower { context.exclusive()? } else { context.shared()? };
    log.check_current()?;
    let (start, names, mut catalog) = (live.sequencer().last(), live.names(), Vec::new());
    live.catalog().encode(&mut catalog);
    drop(gate);
    let width = STRIPES
        / (live.memory() / SLICE_BYTES).clamp(SLICES_MIN, SLICES_MAX).next_power_of_two() as usize;
    let slices = || (0..STRIPES).step_by(width).map(|first| first..first + width);
    let mut spool = BufWriter::new(context.spool()?);
    for slice in slices() {
        for stripe in slice {
            keep_alive()?;
            copy_stripe(log, stripe as u16, start.lsn, &mut spool)?;
        }
        write_piece(&mut spool, &[])?;
    }
    // Where keys can be missing, the check must see the data of exactly the last record.
    let replica = &*context.replica;
    let is_whole = !log.is_follower && !replica.topology().has_other_logs();
    let gate = (!is_whole).then(|| context.exclusive()).transpose()?;
    let (end, slots) = (live.sequencer().last_lsn(), complete_slots(replica));
    drop(gate);
    log.check_current()?;
    let slots = slots.map_err(io::Error::other)?;
    log.await_commit(end, keep_alive)?;
    if live.validity(Basis::Read(end, Shards::ALL)) == Validity::Void {
        return Err(io::Error::other(
            "a deposed primary's writes were undone meanwhile; try again",
        ));
    }
    let mut spool = BufReader::new(spool.into_inner()?);
    spool.rewind()?;
    let copy = scratch::keyspace(rand::random()).with_layout_of(live);
    for slice in slices() {
        copy.reset();
        while copy.free_lazily(usize::MAX) {}
        copy.restore_names(names.0, names.1);
        apply(&copy, &mut Writer::new(0, 1), start, &catalog).map_err(io::Error::other)?;
        load_slice(&copy, &mut spool)?;
        let mut tail = Tail::open(log, start.lsn)?;
        while tail.position() < end {
            keep_alive()?;
            replay(&copy, &slice, &mut tail, end)?;
        }
        scratch::each_entry(&copy, |entry| {
            keep_alive()?;
            let is_owned = slots.is_none_or(|slots| slots.has_slot(slot_of(entry.key)));
            if is_owned { rdb.key(entry) } else { Ok(()) }
        })?;
    }
    if copy.catalog().get(Namespace::RedisSource, POSITION).as_deref() == Some(LOADING.as_bytes()) {
        return Err(io::Error::other("the Redis source's data is only partly loaded"));
    }
    copy.catalog().entries(Namespace::Functions).iter().for_each(|(_, source)| rdb.library(source));
    Ok(Snapshot { rdb: rdb.finish()?, lsn: end, tables: copy.names().0 })
}

/// Completes `rdb` with the function libraries as of one committed record.
pub(super) fn take_functions(
    log: LogView<'_>,
    mut rdb: RdbWriter<File>,
    keep_alive: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<File> {
    let live = &log.context.replica.keyspace;
    let gate = log.context.exclusive()?;
    log.check_current()?;
    let (libraries, end) =
        (live.catalog().entries(Namespace::Functions), live.sequencer().last_lsn());
    drop(gate);
    log.await_commit(end, keep_alive)?;
    libraries.iter().for_each(|(_, source)| rdb.library(source));
    rdb.finish()
}

fn copy_stripe(
    log: LogView<'_>,
    stripe: u16,
    start: Lsn,
    spool: &mut impl Write,
) -> io::Result<()> {
    let (live, mut bytes) = (&log.context.replica.keyspace, Vec::new());
    for table in (0..TABLES).filter(|&table| live.has_table(table)) {
        let mut next = Some(0);
        while let Some(place) = next {
            bytes.clear();
            let gate = log.context.shared()?;
            // A full sync or a truncation replaces the data outside the gate, but in another role.
            log.check_current()?;
            let piece = walk::piece(live, table, stripe, place, start, &mut bytes);
            drop(gate);
            for mut large in piece.large {
                while large.encode_part(&mut bytes) {
                    write_piece(spool, &std::mem::take(&mut bytes))?;
                }
                write_piece(spool, &std::mem::take(&mut bytes))?;
            }
            if !bytes.is_empty() {
                write_piece(spool, &bytes)?;
            }
            next = piece.next_place;
        }
    }
    Ok(())
}

/// An empty piece ends a slice.
fn write_piece(spool: &mut impl Write, piece: &[u8]) -> io::Result<()> {
    spool.write_all(&piece.len().to_le_bytes())?;
    spool.write_all(piece)
}

fn load_slice(copy: &Keyspace, spool: &mut impl Read) -> io::Result<()> {
    let (mut writer, mut piece, mut len) = (Writer::new(0, 1), Vec::new(), [0; size_of::<usize>()]);
    loop {
        spool.read_exact(&mut len)?;
        piece.resize(usize::from_le_bytes(len), 0);
        if piece.is_empty() {
            return Ok(());
        }
        spool.read_exact(&mut piece)?;
        load_piece(copy, &mut writer, &piece).map_err(io::Error::other)?;
    }
}

/// Applies the next records, without their effects on keys of other slices.
fn replay(copy: &Keyspace, slice: &Range<usize>, tail: &mut Tail<'_>, end: Lsn) -> io::Result<()> {
    let (mut writer, mut kept) = (Writer::new(0, 1), Vec::new());
    let bytes = tail.read(end, |stamp, mut effects| {
        kept.clear();
        while !effects.is_empty() {
            let effect = Effect::decode(&mut effects)?;
            if effect.key().is_none_or(|(_, key)| slice.contains(&copy.key(key).stripe())) {
                effect.encode(&mut kept);
            }
        }
        apply(copy, &mut writer, stamp, &kept)
    })?;
    if bytes == 0 {
        thread::sleep(COMMIT_POLL);
    }
    Ok(())
}
