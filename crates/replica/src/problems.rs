//! Everything that is wrong with this node, as one list.
//!
//! Readiness, `trefoil status`, REPLICATION PROMISE and the metric `trefoil_problem` all derive from
//! [`problems`], so they cannot disagree. A state in which clients fail, or a guarantee is
//! suspended, needs a [`Cause`].

use std::sync::atomic::Ordering::Relaxed;

use crate::health::{Cause, Problem};
use crate::readiness::obstacles;
use crate::redis_links::LinkPhase;
use crate::replica::Replica;
use crate::snapshot::policy::needed;

/// The node's problems. Those that make it unready come first. `now_ms` is Unix time.
#[must_use]
pub fn problems(replica: &Replica, now_ms: u64) -> Vec<Problem> {
    let mut found = obstacles(replica);
    found.extend(out_of_memory(replica));
    found.extend(replica.vitals.problems().into_iter().filter(|it| !it.cause.is_unready()));
    found.extend(replica.vitals.forwarding_error().map(|it| Cause::ForwardingFailed.because(it)));
    if replica.pause_left(now_ms).is_some() {
        found.push(Cause::Paused.because("clients are paused"));
    }
    if replica.snapshots.last_failed() && needed(replica, now_ms).is_some() {
        found.push(Cause::SnapshotFailed.because("a snapshot is due and fails, so the log grows"));
    }
    found.extend(redis_source(replica));
    found.extend(slow_for_timers(replica));
    found
}

fn out_of_memory(replica: &Replica) -> Option<Problem> {
    let (keyspace, limit) = (&replica.keyspace, replica.settings.maxmemory.load(Relaxed));
    let is_full = match replica.settings.eviction_policy() {
        None if keyspace.memory() > limit => true,
        _ => replica.vitals.is_out_of_memory() && keyspace.used_memory() > limit,
    };
    let takes_writes = replica.replication.is_leading() && !replica.follows_redis();
    (limit > 0 && is_full && takes_writes).then(|| {
        Cause::OutOfMemory.because("memory use is above maxmemory, and nothing can be evicted")
    })
}

fn redis_source(replica: &Replica) -> Option<Problem> {
    let source = replica.own_redis_source().filter(|_| replica.replication.is_leading())?;
    let status = replica.redis.status();
    let error = status.error.as_ref().filter(|_| status.phase != LinkPhase::Streaming)?;
    let text = format!("replication from {}:{} has failed: {error}", source.host, source.port);
    Some(Cause::SourceDown.because(text))
}

/// The warning that the measured delays call for a longer `failover-timeout`.
#[must_use]
pub fn slow_for_timers(replica: &Replica) -> Option<Problem> {
    let view = replica.control_plane.view().filter(|view| view.state.is_managed())?;
    let (delays, timers) = (view.delays, view.state.timers);
    let advised_ms = delays.advised_timeout_ms(&timers)?;
    let measured = match delays.round_trip_ms > delays.sync_ms {
        true => format!("a round trip to the voters takes {} ms", delays.round_trip_ms),
        false => format!("a disk sync takes {} ms", delays.sync_ms),
    };
    Some(Cause::Timers.because(format!(
        "{measured}, which needs a failover-timeout of {advised_ms} ms instead of {}",
        timers.timeout_ms
    )))
}
