//! Role changes, log truncation and snapshot installation, as non-blocking state machines.
//!
//! Messages and commands wait during a transition. Data and role change only while the workers and
//! the applier are paused.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{ClusterId, Epoch, EpochEntry, Identity, Lsn};
use trefoil_log::{Disk, keep_used_epoch};
use trefoil_replication::single_leader::{Acks, FollowerAction, Installed};

use super::{Part, Peers};
use crate::replica::Replica;
use crate::single_leader::replication::Role;
use crate::storage::data_dir::{
    LOG_UNCOMMITTED, LeaderAddress, SavedMembers, SavedRole, save_members,
};
use crate::storage::recovery::Report;
use crate::storage::wal::{Outcome, Task, Ticket};

/// How often a truncation or an adoption is tried while the disk is full.
const ROOM_RETRY_MS: u64 = 2_000;

/// A transition in progress.
pub(super) enum Transition {
    /// Stop writes, drain the log queue, then follow `leader`.
    Follow { leader: LeaderAddress, adopts: bool, stage: Stage },
    /// Apply all received records, then start an epoch as the leader.
    Lead { epoch: NextEpoch, stage: Stage },
    /// Step down.
    Depose,
    /// Truncate a diverged log tail.
    Cut { to: Lsn, rebuild: bool, stage: Stage },
    /// Try a transition again at this time, because the disk had no room for it.
    AwaitRoom { then: Box<Transition>, until_ms: u64 },
    /// Install a received snapshot, and archive any records after `fork`.
    Install { adopting: Option<ClusterId>, fork: Lsn, stage: Stage },
    /// Join another cluster with an empty log.
    Adopt { cluster: ClusterId, stage: Stage },
}

/// How a new leader's epoch is chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NextEpoch {
    /// The first epoch not known to be used, and at least this one.
    From(Epoch),
    /// This epoch, which the control plane has granted.
    Granted(Epoch),
}

/// The progress of a transition.
pub(super) enum Stage {
    /// Commands, or the applier, may be running.
    Begun,
    /// Commands and the applier are paused while the log queue drains.
    Quiet,
    /// The log thread is running the task.
    Asked(Ticket, Option<EpochEntry>),
}

impl Transition {
    pub(super) fn follow(leader: LeaderAddress, adopts: bool) -> Transition {
        Transition::Follow { leader, adopts, stage: Stage::Begun }
    }

    pub(super) fn lead(epoch: NextEpoch) -> Transition {
        Transition::Lead { epoch, stage: Stage::Begun }
    }

    pub(super) fn cut(to: Lsn, rebuild: bool) -> Transition {
        Transition::Cut { to, rebuild, stage: Stage::Begun }
    }

    pub(super) fn install(adopting: Option<ClusterId>, fork: Lsn) -> Transition {
        Transition::Install { adopting, fork, stage: Stage::Begun }
    }

    pub(super) fn adopt(cluster: ClusterId) -> Transition {
        Transition::Adopt { cluster, stage: Stage::Begun }
    }
}

impl<D: Disk> Peers<D> {
    /// Starts as a follower. The data is loaded, and nothing is served yet.
    pub(super) fn begin_as_follower(&mut self, leader: LeaderAddress, adopts: bool) {
        Peers::<D>::publish_role(&self.replica, Role::Following);
        self.begin_following(leader, adopts);
    }

    /// Starts as the leader, continuing the last epoch.
    pub(super) fn resume_leading(&mut self) {
        let is_committed =
            self.members.nodes.is_empty() && self.disk.open(LOG_UNCOMMITTED).is_err();
        let committed = if is_committed { self.log_end() } else { Lsn::ZERO };
        self.replica.merging.begin_epoch(&self.replica, (self.options.wall_ms)());
        Peers::<D>::publish_role(&self.replica, Role::Leading);
        self.begin_leading(self.replica.replication.epochs(), committed, None);
    }

    /// Handles `REPLICAOF host port`.
    pub(super) fn order_follow(&mut self, leader: LeaderAddress) {
        // Repeating the command for a leader that can't be followed also allows discarding the
        // local history.
        if let Part::Following(following) = &self.part
            && following.leader == leader
            && following.last_error.is_none()
        {
            return;
        }
        if let Part::Following(following) = &mut self.part
            && is_planted(Defect::OldEpochAccepted)
        {
            following.leader = leader;
            return;
        }
        if !self.save_role(SavedRole::Follower { leader: leader.clone(), adopts: true }) {
            return;
        }
        self.change = Some(Transition::follow(leader, true));
        self.advance_transition();
    }

    /// Handles `REPLICAOF NO ONE`.
    pub(super) fn order_lead(&mut self) {
        match &self.part {
            Part::Leading(_) => {}
            Part::Recovering(_) => self.force_recovery(),
            Part::Idle | Part::Following(_)
                if self.replica.log.appended() < self.options.ready_after =>
            {
                tracing::warn!(
                    "cannot become the leader: records {} to {} are needed to complete the \
                     installed snapshot",
                    self.replica.log.appended().next(),
                    self.options.ready_after
                );
            }
            Part::Idle | Part::Following(_) => self.begin_lead(Epoch::default()),
        }
    }

    /// Starts becoming the leader, in epoch `above` or a higher one.
    pub(super) fn begin_lead(&mut self, above: Epoch) {
        self.change = Some(Transition::lead(NextEpoch::From(above)));
    }

    /// Steps down after seeing epoch `known`, and durably rules out reusing that epoch.
    pub(super) fn depose(&mut self, known: Epoch) {
        if let Err(error) = keep_used_epoch(&self.disk, known) {
            tracing::error!("cannot save that epoch {known} is in use: {error}");
        }
        self.change = Some(Transition::Depose);
    }

    /// Advances the transition until it has to wait.
    pub(super) fn advance_transition(&mut self) {
        while let Some(change) = self.change.take() {
            match self.step_transition(change) {
                Ok(()) => {}
                Err(change) => {
                    self.change = Some(change);
                    return;
                }
            }
        }
    }

    /// Runs one step of a transition. Returns the remaining transition as `Err` if it has to wait.
    fn step_transition(&mut self, change: Transition) -> Result<(), Transition> {
        match change {
            Transition::Follow { leader, adopts, stage } => self.step_follow(leader, adopts, stage),
            Transition::Lead { epoch, stage } => self.step_lead(epoch, stage),
            Transition::Depose => {
                let quiet = self.run_exclusive(|replica| {
                    replica.hide();
                    Peers::<D>::publish_role(replica, Role::Deposed);
                });
                if !quiet {
                    return Err(Transition::Depose);
                }
                self.drop_all_links();
                self.part = Part::Idle;
                Ok(())
            }
            Transition::Cut { to, rebuild, stage } => self.step_truncation(to, rebuild, stage),
            Transition::AwaitRoom { until_ms, .. } if self.now_ms < until_ms => Err(change),
            Transition::AwaitRoom { then, .. } => Err(*then),
            Transition::Install { adopting, fork, stage } => {
                self.step_install(adopting, fork, stage)
            }
            Transition::Adopt { cluster, stage } => self.step_adoption(cluster, stage),
        }
    }

    fn step_follow(
        &mut self,
        leader: LeaderAddress,
        adopts: bool,
        stage: Stage,
    ) -> Result<(), Transition> {
        // Received or pulled records may not be logged or applied yet.
        let taken_in = match &self.part {
            Part::Following(following) => Some(following.core.end().lsn),
            Part::Recovering(gathering) => Some(gathering.end()),
            _ => None,
        };
        if let Stage::Begun = stage {
            let quiet = self.run_exclusive(|replica| {
                replica.hide();
                Peers::<D>::publish_role(replica, Role::Following);
            });
            if !quiet {
                return Err(Transition::Follow { leader, adopts, stage: Stage::Begun });
            }
            self.drop_all_links();
        }
        let last = taken_in.unwrap_or_else(|| self.replica.keyspace.sequencer().last_lsn());
        if self.replica.log.appended() < last {
            return Err(Transition::Follow { leader, adopts, stage: Stage::Quiet });
        }
        if taken_in.is_none() {
            // A leader's own records were applied as they were written.
            if !self.replica.applier.try_pause() {
                return Err(Transition::Follow { leader, adopts, stage: Stage::Quiet });
            }
            self.replica.applier.clear(last);
        }
        if !matches!(self.part, Part::Following(_)) {
            self.forget_members();
        }
        self.begin_following(leader, adopts);
        self.end_pause();
        Ok(())
    }

    /// Suspends reads, because records applied from now on may be uncommitted. Returns false if it
    /// must be retried.
    pub(super) fn hide(&mut self) -> bool {
        !self.replica.replication.is_ready() || self.run_exclusive(Replica::hide)
    }

    /// Whether replies may wait for followers, because of the configured rule, a previous rule that
    /// elections still use, or `max-loss`.
    pub(super) fn replies_wait(&self) -> bool {
        let in_force = match &self.part {
            Part::Leading(leading) => leading.core.policy().acks,
            _ if self.is_managed() => self.members.acks,
            _ => Acks::Async,
        };
        self.acks() != Acks::Async
            || in_force != Acks::Async
            || self.replica.control_plane.max_loss().is_some()
    }

    fn step_truncation(&mut self, to: Lsn, rebuild: bool, stage: Stage) -> Result<(), Transition> {
        let again = |stage| Err(Transition::Cut { to, rebuild, stage });
        match stage {
            Stage::Begun | Stage::Quiet => {
                if !self.replica.applier.try_pause() || (rebuild && !self.stop_serving()) {
                    return again(Stage::Begun);
                }
                if rebuild {
                    self.replica.applier.clear(self.replica.applier.applied());
                } else {
                    self.replica.applier.cut(to);
                }
                let ticket = self.replica.log.submit_task(Task::Cut { to, rebuild });
                again(Stage::Asked(ticket, None))
            }
            Stage::Asked(ticket, _) => match ticket.take() {
                None => again(Stage::Asked(ticket, None)),
                Some(Outcome::Failed(error)) => self.stop_node(&error),
                Some(Outcome::NeedsRoom(error)) => {
                    tracing::error!("waiting for disk space to truncate diverged records: {error}");
                    Err(self.await_room(Transition::cut(to, rebuild)))
                }
                Some(Outcome::NeedsRebuild) => {
                    self.before_truncation(true);
                    Err(Transition::Cut { to, rebuild: true, stage: Stage::Begun })
                }
                Some(outcome) => {
                    let mut epochs = self.replica.replication.epochs();
                    epochs.cut(to);
                    if let Outcome::Reloaded(report) = outcome {
                        self.after_reload(&report);
                        epochs = report.epochs;
                    }
                    self.replica.log.set_epochs(epochs.clone());
                    self.replica.replication.set_epochs(epochs.clone());
                    self.replica.applier.resume();
                    self.after_truncation(to);
                    let end = epochs.position(to.min(self.replica.log.appended()));
                    let applied = self.replica.applier.applied();
                    self.follow(None, |core, now_ms, out| {
                        core.on_cut_done(now_ms, end, epochs, applied, out);
                    });
                    Ok(())
                }
            },
        }
    }

    fn step_install(
        &mut self,
        adopting: Option<ClusterId>,
        fork: Lsn,
        stage: Stage,
    ) -> Result<(), Transition> {
        let again = |stage| Err(Transition::Install { adopting, fork, stage });
        match stage {
            Stage::Begun | Stage::Quiet => {
                if !self.replica.applier.try_pause() || !self.stop_serving() {
                    return again(Stage::Begun);
                }
                // The apply queue is cleared only once the data is replaced. If the install fails,
                // it is still needed.
                let own = self.replica.replication.identity();
                let cluster = adopting.unwrap_or(own.cluster);
                self.adopt_level(cluster);
                let identity = Identity { cluster, ..own };
                let (is_foreign, is_repair) = (adopting.is_some(), self.begin_repair_install());
                let task = Task::Install { identity, is_foreign, is_repair, fork };
                again(Stage::Asked(self.replica.log.submit_task(task), None))
            }
            Stage::Asked(ticket, _) => match ticket.take() {
                None => again(Stage::Asked(ticket, None)),
                Some(Outcome::Reloaded(report)) => {
                    let installed = self.after_reload(&report);
                    self.forget_members();
                    self.replica.applier.resume();
                    self.follow(None, |core, now_ms, out| {
                        core.on_installed(now_ms, installed, out);
                    });
                    Ok(())
                }
                Some(Outcome::Done | Outcome::NeedsRebuild) => {
                    self.stop_node("the snapshot was not loaded")
                }
                Some(Outcome::Failed(error) | Outcome::NeedsRoom(error)) => {
                    tracing::error!("cannot install the leader's snapshot: {error}");
                    self.replica.applier.resume();
                    let applied = self.replica.applier.applied();
                    if applied != self.replica.keyspace.sequencer().last_lsn() {
                        return self.stop_node(&error);
                    }
                    self.allow_snapshots();
                    Peers::<D>::publish_role(&self.replica, Role::Following);
                    let mut out: Vec<FollowerAction> = Vec::new();
                    self.fail_install(&mut out);
                    self.follow(None, |_, _, actions| actions.append(&mut out));
                    Ok(())
                }
            },
        }
    }

    fn step_adoption(&mut self, cluster: ClusterId, stage: Stage) -> Result<(), Transition> {
        let again = |stage| Err(Transition::Adopt { cluster, stage });
        match stage {
            Stage::Begun | Stage::Quiet => {
                if !self.replica.applier.try_pause() || !self.stop_serving() {
                    return again(Stage::Begun);
                }
                self.replica.applier.clear(self.replica.applier.applied());
                self.adopt_level(cluster);
                let identity = Identity { cluster, ..self.replica.replication.identity() };
                again(Stage::Asked(self.replica.log.submit_task(Task::Adopt { identity }), None))
            }
            Stage::Asked(ticket, _) => match ticket.take() {
                None => again(Stage::Asked(ticket, None)),
                Some(Outcome::Failed(error)) => self.stop_node(&error),
                Some(Outcome::NeedsRoom(error)) => {
                    tracing::error!("waiting for disk space to join the leader's cluster: {error}");
                    Err(self.await_room(Transition::adopt(cluster)))
                }
                Some(Outcome::Done | Outcome::NeedsRebuild) => {
                    self.stop_node("the old data could not be set aside")
                }
                Some(Outcome::Reloaded(report)) => {
                    let Installed { end, epochs, applied } = self.after_reload(&report);
                    self.forget_members();
                    self.replica.applier.resume();
                    self.after_adoption();
                    if let Some(epoch) = self.agreed.leads_after_adopting.take() {
                        self.part = Part::Idle;
                        self.change = Some(Transition::lead(NextEpoch::Granted(epoch)));
                    }
                    self.follow(None, |core, now_ms, out| {
                        core.on_cut_done(now_ms, end, epochs, applied, out);
                    });
                    Ok(())
                }
            },
        }
    }

    fn await_room(&self, then: Transition) -> Transition {
        Transition::AwaitRoom { then: Box::new(then), until_ms: self.now_ms + ROOM_RETRY_MS }
    }

    /// Stops serving so that the data can be replaced. Returns false if it must be retried.
    fn stop_serving(&mut self) -> bool {
        // A running snapshot is of data that is about to be discarded.
        self.hold_snapshots()
            && self.run_exclusive(|replica| {
                replica.hide();
                let shown = replica.replication.take_shown();
                if shown > Lsn::ZERO {
                    let seen = replica.replication.position(shown);
                    replica.sessions.on_data_replaced(seen);
                }
                Peers::<D>::publish_role(replica, Role::Loading);
            })
    }

    /// Publishes the new identity, epochs and positions after the data was reloaded.
    fn after_reload(&mut self, report: &Report) -> Installed {
        let replica = &self.replica;
        assert_eq!(replica.replication.role(), Role::Loading, "nothing is served during a reload");
        assert!(self.snapshots_held, "no snapshot runs during a reload");
        replica.snapshots.on_start((self.options.wall_ms)(), report.snapshot_lsn);
        replica.snapshots.on_loaded(report.snapshot_keys);
        let end = replica.log.appended();
        replica.applier.clear(end);
        if replica.replication.cluster() != report.identity.cluster {
            replica.sessions.reset_all();
        }
        self.options.ready_after = report.ready_after;
        replica.replication.set_identity(report.identity);
        replica.replication.set_epochs(report.epochs.clone());
        replica.log.set_epochs(report.epochs.clone());
        Peers::<D>::publish_role(replica, Role::Following);
        self.allow_snapshots();
        let end_position = report.epochs.position(end);
        Installed { end: end_position, epochs: report.epochs.clone(), applied: end }
    }

    /// Clears the saved electable set, which belonged to this node's past leadership.
    fn forget_members(&mut self) {
        if self.members.nodes.is_empty() {
            return;
        }
        self.members = SavedMembers::default();
        if let Err(error) = save_members(&self.disk, &self.members) {
            tracing::error!("cannot clear the saved member list: {error}");
        }
        self.replica.replication.set_members(Vec::new());
    }

    pub(super) fn drop_all_links(&mut self) {
        self.end_relay();
        let links: Vec<_> = self.inbound.keys().copied().collect();
        for link in links {
            self.inbound.remove(&link);
            if let Some(out) = self.outbound.get_mut(&link) {
                out.close();
            }
        }
    }

    /// Stops the process, because the data and the log may disagree. Recovery at the next start
    /// repairs that.
    fn stop_node(&mut self, error: &str) -> Result<(), Transition> {
        tracing::error!("stopping; restart the node to recover from disk: {error}");
        self.replica.host.stop_process();
        self.part = Part::Idle;
        Ok(())
    }
}
