//! Follows a Redis Cluster, with one link to each primary that owns slots of this node's shard.
//!
//! Invariant: a link reads and changes only the keys of its own slots, and no two links share a
//! slot. The data of those slots therefore equals that primary's, however the streams interleave.
//! When the source fails over or moves slots, all links end, and a new [`Plan`] takes over.

mod observer;
mod part;
mod plan;

use std::time::Instant;
use std::{io, thread};

use trefoil_replica::export::redis_links::{Coverage, LinkPhase, LinkStatus, Slots, Source};
use trefoil_replica::threads::AbortOnPanic;

use super::ingest::Ingest;
use super::{POLL, follow};
use crate::context::Context;
use crate::link::{HEARTBEAT, Link};
use crate::topology::{self, Primary};
use observer::Observer;
pub(super) use part::Part;
pub(super) use plan::conclude;
use plan::{Ownership, Plan};

/// Turns a link to one node of a cluster into links to all primaries. Returns `Ok` only if the
/// existing link has to stay, and that is enough.
pub(super) fn widen(ingest: &mut Ingest<'_>, link: &mut Link) -> io::Result<()> {
    let replica = &ingest.context.replica;
    if !replica.topology().merges() {
        let source = Source { is_cluster: true, ..ingest.source.clone() };
        ingest.change(&replica.redis_source_changes(Some(&source)))?;
        tracing::info!("{source} is a node of a cluster; following all its primaries");
        return Err(io::Error::other("the source is a cluster"));
    }
    let view = observer::view(ingest.context, link, &ingest.address())?;
    if topology::primaries(&[view], &Slots::all()).is_ok_and(|found| found.len() == 1) {
        return Ok(());
    }
    Err(io::Error::other(
        "it has only a part of a Redis Cluster's keys: only single-leader mode can follow one; \
         use trefoil import for each primary",
    ))
}

/// Runs until the role or the source changes.
pub(super) fn follow(context: &Context, source: &Source) {
    let mut supervisor = Supervisor {
        ingest: Ingest::new(context, source),
        observer: Observer::new(context, source, plan::stored_nodes(&context.replica, source)),
    };
    while supervisor.ingest.check_current().is_ok() {
        if let Err(error) = supervisor.run_plan() {
            supervisor.set_error(Some(error.to_string()));
            let _ = supervisor.publish(Slots::default());
            let failed_at = Instant::now();
            while failed_at.elapsed() < HEARTBEAT && supervisor.ingest.check_current().is_ok() {
                thread::sleep(POLL);
            }
        }
    }
}

struct Supervisor<'c> {
    ingest: Ingest<'c>,
    observer: Observer<'c>,
}

impl Supervisor<'_> {
    /// Runs the links until they no longer match the source or this shard's slots.
    fn run_plan(&mut self) -> io::Result<()> {
        let (context, source) = (self.ingest.context, self.ingest.source);
        let ownership = Ownership::of(&context.replica);
        let primaries = self.observer.discover(&ownership.slots)?;
        let plan = Plan::new(ownership, primaries);
        self.publish(Slots::default())?;
        plan.install(&mut self.ingest, self.observer.nodes())?;
        let links = plan.primaries.iter().map(|it| LinkStatus::of_primary(it.address.to_string()));
        context.replica.redis.status().links = links.collect();
        self.set_error(None);
        thread::scope(|scope| {
            let started = (0..plan.primaries.len()).try_for_each(|index| {
                let part = Part { plan: &plan, index };
                let body = move || {
                    // The scope would notice a panic only once the plan changes.
                    let _guard = AbortOnPanic;
                    follow::run(Ingest::of_part(context, source, part));
                };
                thread::Builder::new().name("redis-link".into()).spawn_scoped(scope, body).map(drop)
            });
            let result = started.and_then(|()| self.watch(&plan));
            plan.cancel();
            result
        })?;
        context.replica.redis.status().links = vec![LinkStatus::default()];
        Ok(())
    }

    fn watch(&mut self, plan: &Plan) -> io::Result<()> {
        let (replica, mut polled_at) = (&self.ingest.context.replica, Instant::now());
        let mut proposed: Option<Vec<Primary>> = None;
        while self.ingest.check_current().is_ok() && plan.check_current(replica).is_ok() {
            thread::sleep(POLL);
            if polled_at.elapsed() >= HEARTBEAT {
                let found = self.observer.poll(plan);
                polled_at = Instant::now();
                match found {
                    Ok(primaries) if primaries == plan.primaries => self.set_error(None),
                    // Resharding moves one slot after another, and each new plan can cost a full
                    // sync.
                    Ok(primaries) if proposed.as_ref() == Some(&primaries) => return Ok(()),
                    Ok(primaries) => {
                        self.set_error(Some("its primaries or their slots are changing".into()));
                        proposed = Some(primaries);
                    }
                    Err(error) => self.set_error(Some(error.to_string())),
                }
            }
            self.publish(streamed_slots(self.ingest.context, plan))?;
        }
        Ok(())
    }

    fn set_error(&self, error: Option<String>) {
        let mut status = self.ingest.context.replica.redis.status();
        if let Some(text) = &error
            && status.cluster_error != error
            && self.ingest.check_current().is_ok()
        {
            tracing::warn!(
                "the copy of the cluster at {} is not current: {text}",
                self.ingest.source
            );
        }
        status.cluster_error = error;
    }

    /// Tells all shards for which slots a cutover is safe.
    fn publish(&mut self, slots: Slots) -> io::Result<()> {
        let replica = &self.ingest.context.replica;
        let shard = replica.sharding.shard();
        let coverage =
            Coverage { since_ms: self.ingest.source.since_ms, is_following: true, slots };
        if replica.redis_coverage(shard).as_ref() != Some(&coverage) {
            self.ingest.change(&[coverage.change(shard)])?;
            self.ingest.release();
        }
        Ok(())
    }
}

fn streamed_slots(context: &Context, plan: &Plan) -> Slots {
    let status = context.replica.redis.status();
    let links = status.links.iter().zip(&plan.primaries).filter(|_| status.cluster_error.is_none());
    let streaming = links.filter(|(link, _)| link.phase == LinkPhase::Streaming);
    streaming.fold(Slots::default(), |slots, (_, primary)| slots.with(&primary.slots))
}
