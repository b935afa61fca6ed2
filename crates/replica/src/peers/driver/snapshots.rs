//! Snapshot transfer for a full sync.
//!
//! The leader reuses a recent enough snapshot or takes a new one. It keeps the file open, so a
//! later snapshot can unlink it during the transfer. If a slot of the changes feed needs records
//! from before the snapshot's start, their segments are sent as further bytes of the same file.

use std::io;

use trefoil_clock::{Lsn, NodeId};
use trefoil_log::{
    Attachment, Disk, DiskFile, SnapshotReader, list_snapshots, read_full_at, write_all_at,
};
use trefoil_replication::single_leader::{Leader, LeaderAction, LinkId, SnapshotReady};
use trefoil_wire::peer::{Chunk, Message, SnapshotId};

use super::Peers;
use crate::replica::Replica;
use crate::storage::data_dir::{INCOMING, stream};
use crate::storage::wal::{IntegrityState, LogPin};

/// A snapshot that followers fetch.
pub(super) struct HeldSnapshot<D: Disk> {
    id: SnapshotId,
    name: String,
    /// The numbers of damaged files and of saved snapshots at the time when it was opened.
    found: u64,
    snapshots_saved: u64,
    file: D::File,
    file_bytes: u64,
    /// The older log that follows the file, and the pin that retains its segments.
    attached: Option<(Attachment, LogPin)>,
}

impl<D: Disk> HeldSnapshot<D> {
    fn bytes(&self) -> u64 {
        self.file_bytes + self.attached.as_ref().map_or(0, |(attachment, _)| attachment.bytes())
    }

    fn read(&self, disk: &D, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match (&self.attached, offset.checked_sub(self.file_bytes)) {
            (Some((attachment, _)), Some(offset)) => Ok(attachment.read(disk, buffer, offset)),
            (_, Some(_)) => Ok(0),
            (_, None) => match read_full_at(&self.file, buffer, offset)? {
                0 => Err(io::ErrorKind::UnexpectedEof.into()),
                filled => Ok(filled),
            },
        }
    }
}

/// Selects and retains the log that slots need from before a snapshot's start.
fn log_for_slots(replica: &Replica, start: Lsn) -> Option<(Attachment, LogPin)> {
    if replica.change_slots().is_empty() {
        return None;
    }
    // Pin first, because an acknowledgement can release segments at any time.
    let (pin, hold) = (replica.log.pin(Lsn::ZERO), &replica.log.changes_hold);
    replica.retain_for_slots();
    let after = hold.oldest_slot_before(start)?;
    pin.advance(after);
    let written = replica.log.written_end()?;
    Some((Attachment::select(&hold.layout(), &written, stream(), (after, start))?, pin))
}

fn follower_on(core: &Leader, link: LinkId, now_ms: u64) -> Option<NodeId> {
    core.rows(now_ms).iter().find(|row| row.link == Some(link)).map(|row| row.node)
}

impl<D: Disk> Peers<D> {
    /// Finds or requests a snapshot that starts at `start_min` or later.
    pub(super) fn want_snapshot(&mut self, start_min: Lsn, more: &mut Vec<LeaderAction>) {
        // A repair would replace the snapshot, or remove the log after it.
        if self.replica.log.integrity.is_in_doubt() && !self.replica.snapshots.last_failed() {
            if let Some(leading) = self.part.sender() {
                leading.wanted = Some(start_min);
            }
            return;
        }
        match self.find_snapshot(start_min) {
            Ok(Some((held, ready))) => {
                let now_ms = self.now_ms;
                let Some(leading) = self.part.sender() else { return };
                leading.snapshot = Some(held);
                leading.wanted = None;
                leading.core.on_snapshot_ready(now_ms, ready, more);
            }
            Ok(None) => {
                if let Some(leading) = self.part.sender() {
                    leading.wanted = Some(start_min);
                }
                self.replica.snapshots.ask_or_schedule();
            }
            Err(error) => self.give_snapshot_up(&error, more),
        }
    }

    /// Handles a snapshot that has completed or failed, and the results of checks and repairs.
    pub(super) fn on_snapshot_ended(&mut self) {
        let Some(leading) = self.part.sender() else { return };
        let found = self.replica.log.integrity.lock().found;
        if leading.snapshot.as_ref().is_some_and(|held| held.found != found) {
            return self.drive_sender(Leader::on_snapshot_unusable);
        }
        let Some(start_min) = leading.wanted.take() else { return };
        let mut more = Vec::new();
        match self.find_snapshot(start_min) {
            Ok(None) if self.replica.snapshots.last_failed() => {
                let error = io::Error::other("no snapshot could be taken");
                self.give_snapshot_up(&error, &mut more);
            }
            _ => self.want_snapshot(start_min, &mut more),
        }
        self.drive_sender(|_, _, out| out.append(&mut more));
    }

    /// A follower that needs the same file again has probably rejected it.
    pub(super) fn on_snapshot_offered(&mut self, link: LinkId, more: &mut Vec<LeaderAction>) {
        let Some(leading) = self.part.sender() else { return };
        let Some(peer) = follower_on(&leading.core, link, self.now_ms) else { return };
        let sent = leading.sent_snapshots.remove(&peer);
        if leading.snapshot.as_ref().is_some_and(|held| Some(&held.name) == sent.as_ref()) {
            self.suspect_snapshot(more);
        }
    }

    /// Has the held file checked, or drops it if a newer snapshot has replaced it.
    fn suspect_snapshot(&mut self, more: &mut Vec<LeaderAction>) {
        let Some(leading) = self.part.sender() else { return };
        let Some(held) = &leading.snapshot else { return };
        if held.snapshots_saved == self.replica.log.integrity.lock().snapshots_saved {
            self.replica.suspect_file(&held.name);
        } else {
            leading.core.on_snapshot_unusable(self.now_ms, more);
        }
    }

    fn give_snapshot_up(&mut self, error: &io::Error, more: &mut Vec<LeaderAction>) {
        tracing::error!("cannot provide a snapshot for a follower: {error}");
        let now_ms = self.now_ms;
        if let Some(leading) = self.part.sender() {
            leading.core.on_snapshot_failed(now_ms, more);
        }
    }

    /// The newest snapshot on disk, if it starts late enough.
    fn find_snapshot(
        &mut self,
        start_min: Lsn,
    ) -> io::Result<Option<(HeldSnapshot<D>, SnapshotReady)>> {
        let IntegrityState { found, snapshots_saved, .. } = *self.replica.log.integrity.lock();
        // Without a usable file the caller takes a new snapshot, which repairs it.
        let Some(newest) = list_snapshots(&self.disk)?.into_iter().max_by_key(|one| one.end_lsn)
        else {
            return Ok(None);
        };
        let Ok(reader) = SnapshotReader::open(&self.disk, &newest.name) else { return Ok(None) };
        let start_lsn = reader.header().start_lsn;
        if start_lsn < start_min
            || self.replica.log.integrity.lock().damaged.contains_key(&newest.name)
        {
            return Ok(None);
        }
        let epochs = self.replica.replication.epochs();
        let file = self.disk.open(&newest.name)?;
        let random = (self.options.random)();
        let name: [u8; 16] = std::array::from_fn(|at| random[at]);
        let snapshot = SnapshotId(u128::from_le_bytes(name));
        let (file_bytes, attached) = (file.size()?, log_for_slots(&self.replica, start_lsn));
        let held = HeldSnapshot {
            id: snapshot,
            name: newest.name,
            found,
            snapshots_saved,
            file,
            file_bytes,
            attached,
        };
        let ready = SnapshotReady {
            snapshot,
            start: epochs.position(start_lsn),
            end: newest.end_lsn,
            bytes: held.bytes(),
        };
        Ok(Some((held, ready)))
    }

    pub(super) fn send_chunk(
        &mut self,
        link: LinkId,
        snapshot: SnapshotId,
        offset: u64,
        bytes_max: u64,
        more: &mut Vec<LeaderAction>,
    ) {
        let now_ms = self.now_ms;
        let Some(leading) = self.part.sender() else { return };
        let Some(held) = leading.snapshot.as_ref().filter(|held| held.id == snapshot) else {
            return;
        };
        let mut bytes = vec![0; bytes_max as usize];
        match held.read(&self.disk, &mut bytes, offset) {
            Ok(filled) => {
                bytes.truncate(filled);
                if offset + filled as u64 >= held.bytes()
                    && let Some(peer) = follower_on(&leading.core, link, now_ms)
                {
                    leading.sent_snapshots.insert(peer, held.name.clone());
                }
                let chunk = Chunk { snapshot, offset, bytes: &bytes };
                if let Some(out) = self.outbound.get_mut(&link) {
                    let before = out.unsent().len();
                    out.put_large(&leading.core.fence(), &Message::Chunk(chunk));
                    leading.core.charge_sync(now_ms, link, filled.min(out.unsent().len() - before));
                }
                leading.core.on_chunk_sent(now_ms, link, filled as u64, more);
            }
            Err(error) => {
                tracing::error!("cannot read a snapshot for a follower: {error}");
                if let Some(out) = self.outbound.get_mut(&link) {
                    out.close();
                }
                self.suspect_snapshot(more);
            }
        }
    }

    pub(super) fn release_snapshot(&mut self, snapshot: SnapshotId) {
        if let Some(leading) = self.part.sender()
            && leading.snapshot.as_ref().is_some_and(|held| held.id == snapshot)
        {
            leading.snapshot = None;
        }
    }
}

/// The file of a snapshot being received.
pub(super) struct Incoming<D: Disk> {
    file: D::File,
    /// The attached log could not be stored, so all further bytes are ignored.
    drops_attachment: bool,
}

impl<D: Disk> Incoming<D> {
    /// Opens the file and keeps its first `keep` bytes, to resume a transfer.
    pub(super) fn open(disk: &D, keep: u64) -> io::Result<Incoming<D>> {
        if keep > 0 {
            let file = disk.open(INCOMING)?;
            if file.size()? < keep {
                return Err(io::Error::other("the partial snapshot is shorter than expected"));
            }
            file.truncate(keep)?;
            return Ok(Incoming { file, drops_attachment: false });
        }
        match disk.remove(INCOMING) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Incoming { file: disk.create(INCOMING)?, drops_attachment: false })
    }

    /// Stores a chunk. If a write fails after the snapshot's end, the file is cut back to the plain
    /// snapshot and the transfer continues, so that a lack of room for the attached log cannot
    /// prevent the full sync.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.drops_attachment {
            return Ok(());
        }
        let Err(partial) = write_all_at(&self.file, bytes, offset) else { return Ok(()) };
        let error = partial.source;
        let Ok(snapshot_bytes) = SnapshotReader::measure(&self.file) else { return Err(error) };
        self.file.truncate(snapshot_bytes)?;
        self.drops_attachment = true;
        tracing::warn!(
            "cannot store the log that came with the snapshot: {error}. Change slots that lag are \
             lost on this node; let them catch up before it becomes the leader"
        );
        Ok(())
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use trefoil_clock::{ClusterId, Hlc, Identity, NodeId};
    use trefoil_log::{
        FaultDisk, FaultPlan, FormatVersion, SnapshotEnd, SnapshotHeader, SnapshotWriter,
    };

    use super::*;
    use crate::storage::data_dir::SHARD;

    #[test]
    fn a_transfer_needs_room_only_for_the_snapshot() {
        let header = SnapshotHeader {
            version: FormatVersion::V3,
            identity: Identity { node: NodeId(1), cluster: ClusterId(2) },
            shard: SHARD,
            start_lsn: Lsn::ZERO,
            start_hlc: Hlc(0),
            epochs: Vec::new(),
        };
        let sender = FaultDisk::new();
        let writer = SnapshotWriter::create(sender.clone(), &header).expect("room");
        let name = writer.finish(SnapshotEnd { lsn: Lsn::ZERO, hlc: Hlc(0) }).expect("room");
        let snapshot = sender.contents(&name).expect("the snapshot");
        let sent = [snapshot.clone(), vec![7; 200]].concat();
        for room in 1..sent.len() {
            let disk = FaultDisk::new();
            disk.plan(FaultPlan { capacity_bytes: Some(room as u64), ..FaultPlan::default() });
            let mut incoming = Incoming::open(&disk, 0).expect("an empty file");
            let mut chunks = (0..).step_by(50).zip(sent.chunks(50));
            let received = chunks.try_for_each(|(offset, chunk)| incoming.write(offset, chunk));
            assert_eq!(received.is_ok(), room >= snapshot.len(), "{room} bytes");
            assert!(received.is_err() || disk.contents(INCOMING).expect("the file") == snapshot);
        }
    }
}
