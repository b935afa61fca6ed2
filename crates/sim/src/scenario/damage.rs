//! Damages the files of a machine, for the nemesis and for scripts.
//!
//! In each cluster mode, the seeds that are multiples of four damage files instead of losing power
//! or disks. One machine is damaged during the other faults. After healing, all are damaged, and
//! after one scrub pass they must restart from their own files. If a node waits or exits, the
//! operator follows the advice in its error (`operator::damaged`).
//!
//! Scripts crash a node after each disk operation of a repair and of a rejoin.

use trefoil_log::{BootId, Disk as _, FaultDisk, LOG_END, mirror};
use trefoil_replica::storage::recovery::accept_loss;
use trefoil_replica::storage::upgrade;

use super::cluster::Cluster;
use crate::world::Host;

/// Archives, which no node reads again, and the markers of an unfinished replacement of the data.
const SPARED: [&str; 5] = ["aside-", "damaged", "diverged", "node.rejoin", "reseed"];

/// Damage to one file. The numbers are offsets.
#[derive(Clone, Debug)]
pub(super) enum Damage {
    FlippedBit(u64),
    ReadError(u64),
    Truncated(u64),
    Deleted,
    OlderCopy(Vec<u8>),
}

/// Whether a file is a segment or a snapshot.
pub(super) fn holds_records(name: &str) -> bool {
    name.starts_with("wal-") || name.starts_with("snap-")
}

/// Whether a starting node needs one of the files to notice damage to the other.
fn are_counterparts(a: &str, b: &str) -> bool {
    (a != b && mirror::original(a) == mirror::original(b))
        || (a == LOG_END && holds_records(b))
        || (b == LOG_END && holds_records(a))
}

impl Cluster {
    pub(super) fn damage(&mut self, host: Host, name: &str, damage: &Damage) {
        let disk = &self.world.machines[host].disk;
        let (kind, offset) = match *damage {
            Damage::FlippedBit(offset) => {
                disk.flip_bit(name, offset, (offset % 8) as u8);
                ("damage: flipped bits", offset)
            }
            Damage::ReadError(offset) => {
                disk.fail_reads(name, offset);
                ("damage: read errors", offset)
            }
            Damage::Truncated(offset) => {
                disk.overwrite(name, &disk.contents(name).unwrap_or_default()[..offset as usize]);
                ("damage: truncated files", offset)
            }
            Damage::Deleted => {
                disk.delete(name);
                ("damage: deleted files", 0)
            }
            Damage::OlderCopy(ref bytes) => {
                disk.overwrite(name, bytes);
                ("damage: older files", 0)
            }
        };
        self.checker.on_damaged(host, name, self.world.now);
        self.note(kind, host);
        self.world.trace(format_args!("    {name} at byte {offset}"));
    }

    /// Whether a node must notice damage to this file, given the damage that it has already.
    pub(super) fn may_damage(&self, host: Host, name: &str) -> bool {
        !SPARED.iter().any(|prefix| name.starts_with(prefix))
            && !self.checker.damaged_files(host).any(|other| are_counterparts(name, other))
    }

    /// Damages a random one of the chosen files. `older` is an earlier copy of the disk.
    pub(super) fn damage_any(
        &mut self,
        host: Host,
        is_chosen: impl Fn(&str) -> bool,
        older: Option<&FaultDisk>,
    ) {
        let disk = &self.world.machines[host].disk;
        let mut names = disk.list().unwrap_or_default();
        names.retain(|name| is_chosen(name) && self.may_damage(host, name));
        let rng = &mut self.world.rng;
        let Some(name) = rng.pick(&names) else { return };
        let bytes = disk.contents(name).unwrap_or_default();
        // Most of a new segment is unused.
        let used = bytes.iter().rposition(|byte| *byte != 0).filter(|_| !rng.one_in(4));
        let offset = rng.below(used.unwrap_or(bytes.len()).max(1) as u64);
        let damage = match older.and_then(|disk| disk.contents(name)) {
            Some(older) if older != bytes && rng.one_in(2) => Damage::OlderCopy(older),
            _ if bytes.is_empty() || rng.one_in(4) => Damage::Deleted,
            _ => rng.one_of([Damage::FlippedBit, Damage::ReadError, Damage::Truncated])(offset),
        };
        self.damage(host, name, &damage);
    }

    /// Runs `trefoil log repair` on a stopped node. Returns whether it knows no peer.
    pub(super) fn repair_log(&mut self, host: Host) -> bool {
        self.note("losses accepted with log repair", host);
        self.checker.on_loss_accepted(host);
        let machine = &self.world.machines[host];
        let (disk, boot) = (&machine.disk, BootId::of(Some(&machine.boot_name())));
        let restored = upgrade::restore_small_files(disk, drop).map_err(Into::into);
        let result = restored.and_then(|()| accept_loss(disk, boot));
        match &result {
            Ok(loss) => self.world.trace(format_args!("    {loss:?}")),
            Err(error) => self.checker.fail("log repair", format!("n{host}: {error}")),
        }
        result.is_ok_and(|loss| loss.is_alone)
    }
}
