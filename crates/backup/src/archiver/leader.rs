//! A leader's rounds: finds or starts the branch for its log, and uploads to it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use trefoil_replica::export::source;
use trefoil_replica::storage::committed_log;

use super::Context;
use super::base::Schedule;
use super::history::LocalHistory;
use super::log::{Shipped, Shipper};
use crate::branch::{self, BranchMatch, Branches, Verdict};
use crate::error::{Error, Result};
use crate::lineage::ORIGINAL;
use crate::point::format_position;
use crate::{layout, owners};

/// How often one round tries again after another writer has replaced the claim.
const ATTEMPTS_MAX: usize = 3;

pub(super) struct Leader {
    context: Arc<Context>,
    /// None until the node has found its branch in its current role.
    active: Option<(Shipper, Schedule)>,
    /// Since when, and in which role generation, a later leader has continued the branch.
    displaced_since: Option<(Instant, u64)>,
}

impl Leader {
    pub(super) fn new(context: &Arc<Context>) -> Leader {
        Leader { context: Arc::clone(context), active: None, displaced_since: None }
    }

    /// Whether the node has found its branch, and still has the role in which it did.
    pub(super) fn is_active(&self) -> bool {
        self.active.as_ref().is_some_and(|(shipper, _)| shipper.is_current())
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.active.as_ref().is_some_and(|(shipper, _)| shipper.is_caught_up())
    }

    /// Looks after the base backups. Returns whether one needs a round to complete.
    pub(super) fn poll(&mut self) -> bool {
        if !self.is_active() {
            self.active = None;
        }
        self.active.as_mut().is_some_and(|(shipper, schedule)| schedule.poll(shipper))
    }

    pub(super) fn round(&mut self) -> Result<()> {
        let has_lost_base = self.active.as_ref().map_or(Ok(false), |(_, it)| it.has_lost_base())?;
        if self.active.is_none() || has_lost_base {
            self.find_branch(has_lost_base)?;
        }
        for _ in 0..ATTEMPTS_MAX {
            let Some((shipper, _)) = &mut self.active else { return Ok(()) };
            if shipper.ship()? == Shipped::Done {
                self.displaced_since = None;
                let stream = shipper.stream().to_owned();
                return self.report_branch(&stream);
            }
            self.find_branch(false)?;
        }
        Err(Error::Contended(layout::claim(&source::stream_id(&self.context.replica))))
    }

    /// Compares the log with the archive, and continues the branch that fits or starts a new one.
    fn find_branch(&mut self, has_lost_base: bool) -> Result<()> {
        let context = Arc::clone(&self.context);
        let Context { replica, location, .. } = &*context;
        let (generation, trunk) =
            (replica.replication.role_generation(), source::stream_id(replica));
        location.probe()?;
        owners::register(location, &context.source(&trunk))?;
        let current = self.active.as_ref().map(|(shipper, _)| shipper.stream());
        let matched = branch::best_match(location, &trunk, current, &mut LocalHistory(replica))?;
        let is_leader =
            matched.log.is_leader && replica.replication.role_generation() == generation;
        let Some(committed) = committed_log::end(replica).filter(|_| is_leader) else {
            self.active = None;
            return Ok(());
        };
        if let Verdict::Diverges(reason) = &matched.verdict {
            self.await_demotion(&matched, generation)?;
            let stream = branch::fork(location, &trunk)?;
            tracing::error!(
                "the backups in {location} have forked: {reason}. This node or its cluster has lost \
                 part of its log, or a copy has used the same location. It continues in branch {}; \
                 run `trefoil backup choose` to say which branch restores should use",
                layout::split_stream(&stream).1
            );
            replica.backup.update_archive(|status| {
                status.is_restorable = false;
                status.base_ms = None;
            });
            let schedule = Schedule::new(&context, &stream, None);
            self.report_branch(&stream)?;
            self.active = Some((Shipper::new(&context, stream, generation, committed), schedule));
            return Ok(());
        }
        let is_intact = !has_lost_base && matched.survey.claim.is_some();
        if let Some((shipper, _)) = &mut self.active
            && is_intact
            && shipper.stream() == matched.stream
        {
            shipper.adopt(matched.survey.claim);
            return Ok(());
        }
        let mut shipper = Shipper::new(&context, matched.stream.clone(), generation, committed);
        let base = shipper.resume(&matched);
        self.log_losses(&matched);
        self.report_branch(&matched.stream)?;
        self.active = Some((shipper, Schedule::new(&context, &matched.stream, base)));
        Ok(())
    }

    /// In a manual switchover, the old leader leads a little longer. That is no fork unless it
    /// lasts.
    fn await_demotion(
        &mut self,
        BranchMatch { survey, log, .. }: &BranchMatch,
        generation: u64,
    ) -> Result<()> {
        let rival =
            survey.claim.as_ref().filter(|it| it.node != log.node && it.epoch > log.epoch());
        let Some(rival) = rival else { return Ok(()) };
        let timeout_ms = self.context.replica.settings.backup.late_after_ms.load(Relaxed);
        self.displaced_since.take_if(|(_, of)| *of != generation);
        let (since, _) = *self.displaced_since.get_or_insert((Instant::now(), generation));
        if since.elapsed() >= Duration::from_millis(timeout_ms) {
            return Ok(());
        }
        Err(Error::Source(format!("node {} also leads, and continues the archive", rival.node)))
    }

    fn log_losses(&self, matched: &BranchMatch) {
        // The previous leader may have claimed more than it uploaded.
        let stored = matched.survey.stored_tail().map(|tail| tail.position);
        if matched.verdict == Verdict::Supersedes
            && let Some(tail) = stored.filter(|tail| !matched.log.holds(*tail))
        {
            tracing::warn!(
                "a failover has lost archived writes up to position {}; they stay restorable",
                format_position(tail)
            );
        }
        if self.active.is_some() && matched.survey.base(&matched.log).is_none() {
            let location = &self.context.location;
            tracing::error!("the base backup has disappeared from {location}; taking a new one");
            self.context.replica.backup.update_archive(|status| {
                status.gaps += 1;
                status.is_restorable = false;
            });
        }
    }

    /// Any writer may add a branch at any time, after which restores no longer use this one.
    fn report_branch(&self, stream: &str) -> Result<()> {
        let (trunk, name) = layout::split_stream(stream);
        let is_forked = !Branches::read(&self.context.location, trunk)?.is_default(name);
        let Context { cluster_branch, is_superseded, .. } = &*self.context;
        let is_superseded = is_superseded.load(Relaxed);
        // The name is the one that `trefoil backup choose` needs first.
        let is_plain_restore = name == layout::MAIN && !is_forked && cluster_branch != ORIGINAL;
        let name = if is_superseded || is_plain_restore { cluster_branch } else { name };
        self.context.replica.backup.update_archive(|status| {
            status.branch = name.into();
            status.is_forked = is_forked || is_superseded;
        });
        Ok(())
    }
}
