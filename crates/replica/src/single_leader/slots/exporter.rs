//! The driver that runs a shard's outgoing migration, and purges keys while there is none.

use std::sync::Arc;

use trefoil_log::Disk;

use super::channel::Channel;
use super::context::SlotContext;
use super::export::Export;
use super::purge::Purge;
use super::wait::{Halt, IDLE_POLL_US};
use crate::peers::link::{Link, LinkDriver, Now};

/// Sends slots and purges keys whenever this node leads a shard.
pub struct Exporter<D: Disk> {
    context: Arc<SlotContext>,
    disk: D,
    /// It stays open until the outcome is applied, or the target would report its closing instead.
    channel: Channel,
    export: Option<Export<D>>,
    purge: Purge,
    deadline_us: u64,
}

impl<D: Disk> Exporter<D> {
    /// Creates the driver. A context has at most one. `disk` holds the replica's log.
    #[must_use]
    pub fn new(context: Arc<SlotContext>, disk: D) -> Exporter<D> {
        let channel = Channel::new(Link::default());
        Exporter { context, disk, channel, export: None, purge: Purge::default(), deadline_us: 0 }
    }

    fn advance(&mut self, now: Now) -> Result<(), Halt> {
        let (context, table) = (&*self.context, self.context.table());
        let running = table
            .as_ref()
            .ok()
            .and_then(|table| table.migration.as_ref().filter(|it| it.source.0 == table.own))
            .cloned();
        if self.export.take_if(|it| Some(&it.migration) != running.as_ref()).is_some() {
            self.channel.close();
        }
        let table = table?;
        let Some(migration) = running else { return self.purge.step(context, now) };
        self.export
            .get_or_insert_with(|| Export::new(&context.replica, self.disk.clone(), migration))
            .step(context, now, &table, &mut self.channel)
    }
}

impl<D: Disk> LinkDriver for Exporter<D> {
    fn step(&mut self, now: Now) {
        self.deadline_us = match self.advance(now) {
            Ok(()) => now.uptime_us,
            Err(Halt::Until(deadline_us)) => deadline_us,
            // An export handles its own failures, so this node does not lead.
            Err(Halt::Failed(_)) => now.uptime_us + IDLE_POLL_US,
        };
        self.context.release_unwanted_claim();
    }

    fn deadline_us(&self) -> u64 {
        self.deadline_us
    }

    fn link(&mut self) -> &mut Link {
        &mut self.channel.link
    }

    fn is_finished(&self) -> bool {
        self.context.is_stopped()
    }
}
