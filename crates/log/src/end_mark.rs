//! The file `log.end`, which records how far the log has reached. See docs/formats/log.md.
//!
//! A shortened log looks like one that was never longer, so the evidence must be in another file.
//! The mark is written after the frames that it describes. An outdated mark is therefore only a
//! lower bound, and it needs no sync of its own.

use std::io;

use trefoil_clock::{Epoch, Lsn, NodeId};

use crate::cursor::Cursor;
use crate::disk::Disk;
use crate::frame::crc32c;
use crate::position::{ClusterId, FrameSeq, Identity};
use crate::small_file::{read_small_file, replace_small_file};

/// The file's name.
pub const LOG_END: &str = "log.end";
/// The name of its copy, which is written only after a sync and after a segment's first record.
pub const LOG_END_COPY: &str = "log.end.copy";

const MAGIC: &[u8; 8] = b"TREFOILE";
const VERSION: u32 = 1;
const MARK_BYTES: usize = 100;
/// The second copy has a sector of its own, so a torn write leaves one of the two.
const COPY_OFFSET: usize = 512;

/// Identifies one boot of the machine. Unsynced writes survive until it ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BootId(u32);

impl BootId {
    /// The id for the kernel's name of the boot. An unknown boot matches no other.
    #[must_use]
    pub fn of(name: Option<&str>) -> BootId {
        BootId(name.map_or(0, |name| crc32c(name.as_bytes()).max(1)))
    }
}

/// The end of a log at some moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reach {
    /// The last frame, or 0 if there is no segment.
    pub frame: FrameSeq,
    /// The last record.
    pub lsn: Lsn,
    /// The highest epoch in the frames so far.
    pub epoch: Epoch,
}

impl Reach {
    /// Whether a log that ends here lacks records or epochs that it had at `mark`. A later frame
    /// or epoch shows that the mark is outdated, and a lower LSN is then due to a truncation.
    #[must_use]
    pub fn is_short_of(self, mark: Reach) -> bool {
        let lacks_epoch = self.epoch < mark.epoch && (1..mark.frame.0).contains(&self.frame.0);
        self.frame <= mark.frame && self.epoch <= mark.epoch && (self.lsn < mark.lsn || lacks_epoch)
    }
}

/// The contents of `log.end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndMark {
    /// The owner of the log.
    pub identity: Identity,
    /// The boot in which the mark was written.
    pub boot: BootId,
    /// The end of the frames that the operating system had received.
    pub written: Reach,
    /// The end of the synced frames.
    pub durable: Reach,
}

impl EndMark {
    /// The end that an undamaged log must have reached, for a reader in `boot`.
    #[must_use]
    pub fn required(&self, boot: BootId) -> Reach {
        if boot == self.boot && boot != BootId::default() { self.written } else { self.durable }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&self.identity.node.0.to_le_bytes());
        out.extend_from_slice(&self.identity.cluster.0.to_le_bytes());
        out.extend_from_slice(&self.boot.0.to_le_bytes());
        for Reach { frame, lsn, epoch } in [self.written, self.durable] {
            out.extend_from_slice([frame.0, lsn.0, epoch.0].map(u64::to_le_bytes).as_flattened());
        }
        let crc = crc32c(out);
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&[0; COPY_OFFSET - MARK_BYTES]);
        out.extend_from_within(..MARK_BYTES);
    }

    /// Reads the mark in one file.
    pub fn read<D: Disk>(disk: &D, name: &str) -> Option<EndMark> {
        let bytes = read_small_file(disk, name).ok()??;
        [0, COPY_OFFSET].into_iter().find_map(|offset| EndMark::decode(bytes.get(offset..)?))
    }

    fn decode(bytes: &[u8]) -> Option<EndMark> {
        let (body, crc) = bytes.get(..MARK_BYTES)?.split_last_chunk()?;
        let mut cursor = Cursor::new(body.strip_prefix(MAGIC)?);
        if crc32c(body) != u32::from_le_bytes(*crc) || cursor.u32()? != VERSION {
            return None;
        }
        let identity =
            Identity { node: NodeId(cursor.u128()?), cluster: ClusterId(cursor.u128()?) };
        let boot = BootId(cursor.u32()?);
        let mut reach = || {
            let (frame, lsn, epoch) = (cursor.u64()?, cursor.u64()?, cursor.u64()?);
            Some(Reach { frame: FrameSeq(frame), lsn: Lsn(lsn), epoch: Epoch(epoch) })
        };
        Some(EndMark { identity, boot, written: reach()?, durable: reach()? })
    }
}

/// Reads the mark, or else its copy. `None`: neither is readable and valid.
pub fn read_log_end<D: Disk>(disk: &D) -> Option<EndMark> {
    EndMark::read(disk, LOG_END).or_else(|| EndMark::read(disk, LOG_END_COPY))
}

/// Durably replaces the mark by one that requires nothing, for a log that is shortened on purpose.
pub fn reset_log_end<D: Disk>(disk: &D, identity: Identity) -> io::Result<()> {
    let (boot, written, durable) = Default::default();
    let mut bytes = Vec::new();
    EndMark { identity, boot, written, durable }.encode(&mut bytes);
    [LOG_END_COPY, LOG_END].into_iter().try_for_each(|name| replace_small_file(disk, name, &bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FaultDisk;

    fn reach(frame: u64, lsn: u64, epoch: u64) -> Reach {
        Reach { frame: FrameSeq(frame), lsn: Lsn(lsn), epoch: Epoch(epoch) }
    }

    #[test]
    fn the_format_is_stable_and_survives_any_flipped_bit() {
        let identity = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let (written, durable) = (reach(9, 8, 7), reach(6, 5, 4));
        let mark = EndMark { identity, boot: BootId::of(Some("boot")), written, durable };
        let (disk, mut bytes) = (FaultDisk::new(), Vec::new());
        mark.encode(&mut bytes);
        assert_eq!(bytes, include_bytes!("../tests/golden/end-v1.bin"));
        replace_small_file(&disk, LOG_END, &bytes).expect("room");
        for byte in 0..bytes.len() as u64 {
            disk.flip_bit(LOG_END, byte, 3);
            assert_eq!(read_log_end(&disk), Some(mark));
            disk.flip_bit(LOG_END, byte, 3);
        }
    }

    #[test]
    fn only_lost_records_or_epochs_make_a_log_short() {
        for (end, is_short, case) in [
            (reach(10, 50, 3), false, "complete"),
            (reach(9, 50, 3), false, "lacks only its clean stop"),
            (reach(0, 50, 0), false, "a snapshot has replaced all segments"),
            (reach(11, 40, 3), false, "truncated after the mark"),
            (reach(2, 40, 4), false, "replaced under an older release"),
            (reach(9, 49, 3), true, "lacks a record"),
            (reach(10, 0, 3), true, "lacks the snapshot with all its records"),
            (reach(0, 0, 0), true, "deleted"),
            (reach(7, 60, 2), true, "back on a longer branch that it had truncated"),
        ] {
            assert_eq!(end.is_short_of(reach(10, 50, 3)), is_short, "{case}");
        }
    }
}
