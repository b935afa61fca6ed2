//! The transition that starts an epoch with this node as the leader.

use trefoil_clock::{Epoch, EpochEntry, Lsn};
use trefoil_log::{Disk, EpochCause, list_diverged, replace_small_file, used_epoch};
use trefoil_replication::single_leader::Acks;
use trefoil_store::record::{LogBatch, Run};
use trefoil_wire::peer::{Fence, Message};

use super::transition::{NextEpoch, Stage, Transition};
use super::{Part, Peers};
use crate::replica::Replica;
use crate::single_leader::replication::Role;
use crate::storage::data_dir::{LOG_UNCOMMITTED, SavedRole};
use crate::storage::wal::{LogHealth, Outcome, Task};

impl<D: Disk> Peers<D> {
    /// The epoch that a follower gives up on an operator's order, if it is newer than this
    /// leader's.
    ///
    /// The leader must start an epoch above it before it accepts the follower. Otherwise the
    /// session tokens and feed cursors of that epoch would seem to be ahead of the log instead of
    /// lost, and a later promotion could reuse it.
    pub(super) fn abandoned_epoch(&self, fence: &Fence, message: &Message<'_>) -> Option<Epoch> {
        let Message::Follow(follow) = message else { return None };
        let replication = &self.replica.replication;
        let epoch = follow.newest_epoch(fence);
        let is_ahead = fence.cluster == replication.cluster() && epoch > replication.epoch();
        // In a managed cluster, only the control plane starts epochs.
        let may_start = matches!(self.part, Part::Leading(_)) && !self.is_managed();
        (follow.adopts && is_ahead && may_start).then_some(epoch)
    }

    /// Takes the exclusive gate and keeps it until [`Peers::finish_leading`], so that a leader's
    /// commands wait while it starts another epoch. Returns false until it has the gate and all
    /// their records are in the log.
    fn hold_commands(&mut self) -> bool {
        let gate = &self.replica.exclusive;
        let is_held = self.pass.try_exclusive(gate);
        if !is_held {
            self.replica.wake(self.pass.end(gate));
        }
        is_held && self.replica.log.appended() >= self.replica.keyspace.sequencer().last_lsn()
    }

    pub(super) fn step_lead(&mut self, next: NextEpoch, stage: Stage) -> Result<(), Transition> {
        let again = |stage| Err(Transition::Lead { epoch: next, stage });
        let is_leading = matches!(self.part, Part::Leading(_));
        let is_recovering = matches!(self.part, Part::Recovering(_));
        let refuses_writes = self.replica.log.health() != LogHealth::Writing;
        match stage {
            Stage::Begun if is_recovering && refuses_writes && self.agreed.lacks_room => {
                again(Stage::Begun)
            }
            Stage::Begun if is_leading && refuses_writes => {
                // Reads must go on. The follower gets no answer, and asks again after its timeout.
                self.replica.wake(self.pass.abandon(&self.replica.exclusive));
                Ok(())
            }
            Stage::Begun if is_leading && !self.hold_commands() => again(Stage::Begun),
            Stage::Begun => self.request_epoch(next),
            Stage::Asked(ticket, Some(entry)) => match ticket.take() {
                None => again(Stage::Asked(ticket, Some(entry))),
                // Nothing would promote this node again, so it waits for room.
                Some(Outcome::Failed(_)) if is_recovering => {
                    self.agreed.lacks_room = true;
                    again(Stage::Begun)
                }
                Some(Outcome::Failed(error) | Outcome::NeedsRoom(error)) => {
                    tracing::error!(
                        "cannot become the leader because starting a new epoch failed: {error}"
                    );
                    if let NextEpoch::Granted(epoch) = next {
                        self.agreed.lacks_room = true;
                        self.refuse_grant(epoch);
                    }
                    self.depose(Epoch::default());
                    Ok(())
                }
                Some(Outcome::Done | Outcome::Reloaded(_) | Outcome::NeedsRebuild) => {
                    self.on_epoch_logged(entry, next)
                }
            },
            Stage::Asked(_, None) | Stage::Quiet => self.finish_leading(next),
        }
    }

    /// Waits until the log has every record, and then asks it to start the epoch.
    fn request_epoch(&mut self, next: NextEpoch) -> Result<(), Transition> {
        let again = |stage| Err(Transition::Lead { epoch: next, stage });
        self.drop_all_links();
        let waits = matches!(self.part, Part::Following(_) | Part::Recovering(_));
        if waits && !self.hide() {
            return again(Stage::Begun);
        }
        // Received, pulled or locally written records may not be in the log yet.
        let end = match &self.part {
            Part::Following(following) => following.core.end().lsn,
            Part::Recovering(gathering) => gathering.end(),
            _ => self.replica.keyspace.sequencer().last_lsn(),
        };
        // A new leader's history includes everything that it has received. Its barrier commits
        // that.
        self.replica.applier.resume();
        self.replica.applier.set_commit(end);
        let Replica { log, applier, .. } = &*self.replica;
        if log.appended() < end || (waits && applier.applied() < log.appended()) {
            return again(Stage::Begun);
        }
        let used = match self.newest_epoch() {
            Ok(used) => used,
            Err(error) => {
                tracing::error!("cannot read the highest used epoch: {error}");
                self.depose(Epoch::default());
                return Ok(());
            }
        };
        let epoch = match next {
            NextEpoch::From(first) => used.next().max(first),
            NextEpoch::Granted(epoch) if epoch > used => epoch,
            NextEpoch::Granted(epoch) => {
                self.refuse_grant(epoch);
                self.change = Some(Transition::Depose);
                return Ok(());
            }
        };
        self.before_promotion(epoch);
        let entry = EpochEntry {
            epoch,
            leader: self.replica.replication.identity().node,
            first_lsn: self.replica.log.appended().next(),
        };
        let task = Task::BeginEpoch { entry, cause: EpochCause::Grant };
        again(Stage::Asked(self.replica.log.submit_task(task), Some(entry)))
    }

    /// Saves the leader role before it is published, because REPLICAOF NO ONE is answered at that
    /// moment.
    fn on_epoch_logged(&mut self, entry: EpochEntry, next: NextEpoch) -> Result<(), Transition> {
        // `request_epoch` checked this, and no message has been handled since.
        assert!(
            entry.epoch > self.replica.replication.epoch(),
            "a new leader's epoch exceeds all that it knows"
        );
        let mut epochs = self.replica.replication.epochs();
        epochs.push(entry);
        self.replica.replication.set_epochs(epochs);
        let is_saved = self.mark_uncommitted()
            && (self.role == SavedRole::Leader || self.save_role(SavedRole::Leader));
        // After a restart, a cluster member gets its role from the control plane.
        if !is_saved && !self.is_managed() {
            self.depose(Epoch::default());
            return Ok(());
        }
        Err(Transition::Lead { epoch: next, stage: Stage::Quiet })
    }

    /// Creates [`LOG_UNCOMMITTED`] if the first commit will need a follower. Returns false if that
    /// fails.
    fn mark_uncommitted(&self) -> bool {
        if self.is_managed() || self.acks() == Acks::Async {
            return true;
        }
        replace_small_file(&self.disk, LOG_UNCOMMITTED, &[])
            .inspect_err(|error| tracing::error!("cannot write {LOG_UNCOMMITTED}: {error}"))
            .is_ok()
    }

    /// The newest epoch known to have been used, even in a discarded history. Reusing one would
    /// give two histories the same epoch and leader.
    fn newest_epoch(&self) -> std::io::Result<Epoch> {
        let archived = list_diverged(&self.disk)?.into_iter().map(|archive| archive.epoch).max();
        let used = used_epoch(&self.disk)?.max(archived.unwrap_or_default());
        let of_region = self.replica.merging.newest_epoch(&self.replica);
        Ok(used.max(self.replica.replication.epoch()).max(of_region))
    }

    /// With the epoch logged, takes the leader role and writes the barrier before any command runs.
    fn finish_leading(&mut self, next: NextEpoch) -> Result<(), Transition> {
        let wall_ms = (self.options.wall_ms)();
        let (gated, mut barrier) = (self.replies_wait(), Lsn::ZERO);
        let committed = match &self.part {
            Part::Following(following) => following.core.commit(),
            Part::Leading(leading) => leading.core.released(),
            _ => Lsn::ZERO,
        };
        let led = self.run_exclusive(|replica| {
            if replica.replication.is_leading() {
                // A reply may also be waiting for a quorum of regions that its session chose.
                let released =
                    if replica.topology().merges() { Lsn::ZERO } else { replica.released() };
                replica.replication.set_final_commit(released);
                replica.replication.next_role_generation();
            }
            // Hold back replies until followers have acknowledged the inherited records.
            replica.replication.set_remote(gated.then_some(Lsn::ZERO));
            let stamp = replica.keyspace.sequencer().next(wall_ms);
            barrier = stamp.lsn;
            // A record without effects: its length, and a zero time offset from the run's base.
            let bytes = vec![1, 0];
            let run = Run { base: stamp, count: 1, start: 0, len: bytes.len() };
            replica.log.push(LogBatch { runs: vec![run], bytes });
            replica.merging.begin_epoch(replica, wall_ms);
            if replica.control_plane.is_interim() {
                replica.replication.set_admission(true, false);
            }
            Peers::<D>::publish_role(replica, Role::Leading);
        });
        if !led {
            return Err(Transition::Lead { epoch: next, stage: Stage::Quiet });
        }
        let epochs = self.replica.replication.epochs();
        let epoch = self.replica.replication.epoch();
        tracing::info!("this node leads in epoch {epoch}, starting at record {barrier}");
        self.begin_leading(epochs, committed, Some(barrier));
        self.end_pause();
        Ok(())
    }
}
