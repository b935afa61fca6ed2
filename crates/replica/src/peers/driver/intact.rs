//! Tracks whether the log still has every record that this node acknowledged.
//!
//! Unsynced writes survive a process crash but not a power loss, so the node stores the machine's
//! boot id while its log is intact. After an unclean reboot, elections can't rely on its log until
//! it has caught up with a leader. In the merging modes, quorums can't rely on it until it has
//! caught up with the other members, which the same file records.

use trefoil_clock::{Epoch, Lsn};
use trefoil_config::settings::Fsync;
use trefoil_log::Disk;
use trefoil_replication::single_leader::AckLevel;

use super::{Part, Peers};

use crate::replica::Replica;
use crate::storage::data_dir::{Boot, LOG_SHORTENED, load_boot, save_boot};

/// Whether the log is intact, and in which boot that was recorded.
pub(super) struct LogIntegrity {
    boot: Option<String>,
    is_intact: bool,
    /// The log was intact before the truncation in progress.
    was_intact: bool,
    /// It had no record then.
    was_empty: bool,
    /// The previous process had not caught up with the other members.
    was_catching_up: bool,
    /// The `synced` and `catches_up` flags in the marker file, if this process has written it.
    kept: Option<(bool, bool)>,
}

impl LogIntegrity {
    /// Determines the log's integrity at startup.
    pub(super) fn find<D: Disk>(disk: &D, boot: Option<String>, found: Found) -> LogIntegrity {
        let kept = load_boot(disk).unwrap_or_else(|error| {
            tracing::warn!(
                "cannot tell whether the write-ahead log lost unsynced records: {error}"
            );
            Some(Boot::Doubtful)
        });
        let was_catching_up = matches!(kept, Some(Boot::Intact { catches_up: true, .. }));
        let is_intact = was_intact(kept, boot.as_deref(), found);
        if !is_intact {
            keep(disk, &Boot::Doubtful);
        }
        LogIntegrity {
            boot,
            is_intact,
            was_intact: false,
            was_empty: false,
            was_catching_up,
            kept: None,
        }
    }

    /// Passes the findings of the start on to the quorums between members.
    pub(super) fn restore_doubt(&self, replica: &Replica) {
        if !self.is_intact || self.was_catching_up {
            replica.merging.doubt_log();
        }
    }
}

/// How the previous process left the log.
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub(super) stopped_cleanly: bool,
    pub(super) is_empty: bool,
}

/// An empty log proves something only on a node that has never run: a power failure can empty a
/// young log.
fn was_intact(kept: Option<Boot>, boot: Option<&str>, found: Found) -> bool {
    match kept {
        None => found.stopped_cleanly || found.is_empty,
        Some(Boot::Doubtful) => false,
        Some(Boot::Intact { name, synced, .. }) => {
            found.stopped_cleanly
                || synced
                || boot.is_some_and(|boot| name.as_deref() == Some(boot))
        }
    }
}

/// Saves the marker. A failure is only logged: without the file, a restart distrusts the log unless
/// the stop was clean.
fn keep<D: Disk>(disk: &D, boot: &Boot) {
    if let Err(error) = save_boot(disk, boot) {
        tracing::error!("cannot save the integrity marker of the write-ahead log: {error}");
    }
}

impl<D: Disk> Peers<D> {
    pub(super) fn is_intact(&self) -> bool {
        self.intact.is_intact
    }

    /// Starts a truncation. One that reloads the data may have to empty the log.
    pub(super) fn before_truncation(&mut self, reloads: bool) {
        self.intact.was_intact = self.intact.is_intact;
        self.intact.was_empty = self.replica.log.appended() == Lsn::ZERO;
        if !reloads {
            return;
        }
        self.intact.is_intact = false;
        self.intact.kept = None;
        keep(&self.disk, &Boot::Doubtful);
    }

    /// Ends a truncation. If it removed only diverged records, the log is as intact as before.
    pub(super) fn after_truncation(&mut self, to: Lsn) {
        let has_prefix = to > Lsn::ZERO && self.replica.log.appended() >= to;
        self.intact.is_intact |= self.intact.was_intact && has_prefix;
    }

    /// Ends the adoption of a cluster's id. A new member had nothing to forget, so it counts in
    /// elections as soon as it is electable.
    pub(super) fn after_adoption(&mut self) {
        let was_empty = std::mem::take(&mut self.intact.was_empty);
        self.intact.is_intact |= self.intact.was_intact && was_empty && self.is_managed();
    }

    /// Called before this node logs an epoch of its own. If another node has led the region since
    /// this one did, it may have acknowledged records to other regions that are missing here.
    pub(super) fn before_promotion(&mut self, epoch: Epoch) {
        if !self.replica.topology().merges() {
            return;
        }
        if self.has_all_acknowledged(epoch) {
            self.replica.merging.trust_log();
            return self.update_log_integrity();
        }
        let replication = &self.replica.replication;
        let own = replication.identity().node;
        // The local log has no trace of an epoch from which it received nothing.
        let has_missed_epoch = self.replica.control_plane.view().is_some_and(|view| {
            let mut grants = view.state.shards.values().flat_map(|shard| &shard.grants);
            grants.any(|grant| grant.epoch > replication.epoch() && grant.leader != own)
        });
        let has_followed = matches!(self.part, Part::Following(_))
            || replication.epochs().last().is_some_and(|last| last.leader != own);
        if has_missed_epoch || has_followed || !self.intact.is_intact {
            self.replica.merging.doubt_log();
            self.update_log_integrity();
        }
    }

    /// Whether the leader of `epoch` provably has all records that its region has acknowledged. A
    /// region acknowledges only what it has committed, so it is enough that an earlier leader had
    /// them, and that no election since has lost a commit. A majority home thus outlasts a failover
    /// within one region while another is lost.
    fn has_all_acknowledged(&self, epoch: Epoch) -> bool {
        let Replica { merging, control_plane, .. } = &*self.replica;
        let Some((since, view)) =
            merging.last_intact_epoch(&self.replica).zip(control_plane.view())
        else {
            return false;
        };
        self.intact.is_intact
            && view.state.shards.get(&view.shard).is_some_and(|it| it.epoch == epoch)
            && view.state.has_all_writes_since(view.shard, since)
    }

    /// Checks whether the log has caught up, and persists that.
    pub(super) fn update_log_integrity(&mut self) {
        let again = match &self.part {
            Part::Leading(_) => true,
            Part::Following(following) => following.core.has_all_committed(),
            Part::Idle | Part::Recovering(_) => false,
        };
        if again && !self.intact.is_intact {
            // If this fails, the next recovery is only stricter than it needs to be.
            _ = self.disk.remove(LOG_SHORTENED);
        }
        self.intact.is_intact |= again;
        // At level `received`, followers acknowledge records before syncing them.
        let received = self.policy().level == AckLevel::Received;
        let synced = self.replica.log.fsync() == Fsync::Always && !received;
        let catches_up = self.replica.merging.is_log_in_doubt(&self.replica);
        if !self.intact.is_intact || self.intact.kept == Some((synced, catches_up)) {
            return;
        }
        keep(&self.disk, &Boot::Intact { name: self.intact.boot.clone(), synced, catches_up });
        self.intact.kept = Some((synced, catches_up));
    }
}

#[cfg(test)]
mod tests {
    use trefoil_log::FaultDisk;

    use super::*;

    const KILLED: Found = Found { stopped_cleanly: false, is_empty: false };
    const STOPPED: Found = Found { stopped_cleanly: true, ..KILLED };
    const EMPTY: Found = Found { is_empty: true, ..KILLED };

    fn finds(disk: &FaultDisk, boot: Option<&str>) -> bool {
        LogIntegrity::find(disk, boot.map(str::to_owned), KILLED).is_intact
    }

    fn intact_in(boot: Option<&str>, synced: bool) -> FaultDisk {
        let disk = FaultDisk::new();
        let boot = Boot::Intact { name: boot.map(str::to_owned), synced, catches_up: false };
        save_boot(&disk, &boot).expect("saved");
        assert_eq!(load_boot(&disk).expect("readable"), Some(boot));
        disk
    }

    #[test]
    fn a_log_is_intact_in_the_same_boot_or_if_all_of_it_was_synced() {
        assert!(finds(&intact_in(Some("one"), false), Some("one")), "the process was killed");
        assert!(!finds(&intact_in(Some("one"), false), Some("two")), "the power failed");
        assert!(!finds(&intact_in(Some("one"), false), None), "a boot id is unknown");
        assert!(!finds(&intact_in(None, false), None), "a boot id is unknown");
        assert!(finds(&intact_in(Some("one"), true), Some("two")), "nothing can be missing");
    }

    #[test]
    fn a_doubtful_log_stays_doubtful_across_restarts() {
        let disk = intact_in(Some("one"), false);
        assert!(!finds(&disk, Some("two")));
        assert!(!finds(&disk, Some("two")), "in the same boot again");
        assert!(!LogIntegrity::find(&disk, None, STOPPED).is_intact, "after a clean stop");
        assert!(LogIntegrity::find(&FaultDisk::new(), None, EMPTY).is_intact, "a new node");
    }

    #[test]
    fn a_log_that_a_power_failure_has_emptied_is_not_intact() {
        let disk = intact_in(Some("one"), false);
        assert!(!LogIntegrity::find(&disk, Some("two".into()), EMPTY).is_intact);
    }
}
