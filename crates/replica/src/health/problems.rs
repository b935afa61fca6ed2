//! Everything that is wrong with this node, as one list.
//!
//! Readiness, `trefoil status`, REPLICATION PROMISE and the metric `trefoil_problem` all derive
//! from [`problems`], so they cannot disagree. A state in which clients fail, or a guarantee is
//! suspended, needs a [`Cause`].

use std::sync::atomic::Ordering::Relaxed;

use trefoil_cluster::control::OldCopy;

use crate::export::redis_links::LinkPhase;
use crate::health::capacity::retained_metadata;
use crate::health::readiness::obstacles;
use crate::health::{Cause, Detail, Problem};
use crate::replica::Replica;
use crate::storage::snapshot::policy::needed;

/// The lag behind a Redis source that is a problem, unless `max-lag-ms` is set.
const SOURCE_LAG_MS_MAX: u64 = 10_000;
/// A region that is full of other homes' keys evicts each write to take the next, so its memory
/// keeps returning to the limit. It counts as full for this long, and within this fraction.
const STARVED_MS: u64 = 10_000;
const FULL_WITHIN_ONE_IN: u64 = 64;

/// The node's problems. Those that make it unready come first. `now_ms` is Unix time.
#[must_use]
pub fn problems(replica: &Replica, now_ms: u64) -> Vec<Problem> {
    let mut found = obstacles(replica);
    found.extend(out_of_memory(replica, now_ms));
    found.extend(replica.merging.problems(replica));
    found.extend(replica.vitals.problems().into_iter().filter(|it| !it.cause.is_unready()));
    found.extend(replica.vitals.forwarding_error().map(|it| Cause::ForwardingFailed.because(it)));
    found.extend(old_copy(replica));
    if replica.pause_left(now_ms).is_some() {
        found.push(Cause::Paused.because("clients are paused"));
    }
    if replica.snapshots.last_failed() && needed(replica, now_ms).is_some() {
        found.push(Cause::SnapshotFailed.because("a snapshot is due and fails, so the log grows"));
    }
    if replica.redis.rdb_saves.last_failed() {
        found.push(Cause::RdbFailed.because("the last save failed, so the RDB file is outdated"));
    }
    found.extend(replica.scrub.problems());
    found.extend(redis_source(replica, now_ms));
    if replica.is_importing() && replica.replication.is_leading() {
        found.push(
            Cause::Importing.because("a migration is filling this cluster, so it is read-only"),
        );
    }
    found.extend(stranded_leader(replica));
    found.extend(slow_for_timers(replica));
    found.extend(replica.vitals.limit_problems());
    crate::health::capacity::add_warnings(replica, now_ms, &mut found);
    found.extend(replica.vitals.credential_problems().filter(|it| !it.cause.is_unready()));
    found
}

/// The evidence of a restored directory in the member table.
fn old_copy(replica: &Replica) -> Option<Problem> {
    let view = replica.control_plane.live.view()?;
    let rival = view.rival?;
    Some(Cause::OldCopy.because(match view.is_old_copy {
        true => format!("its data directory is an old copy: node {rival} has a newer member table"),
        false => OldCopy::Either(rival).to_string(),
    }))
}

fn out_of_memory(replica: &Replica, now_ms: u64) -> Option<Problem> {
    let (keyspace, limit) = (&replica.keyspace, replica.settings.data_limit());
    let is_full = match replica.settings.eviction_policy() {
        None if keyspace.memory() > limit => true,
        _ => replica.vitals.is_out_of_memory() && keyspace.used_memory() > limit,
    };
    let takes_writes = replica.replication.is_leading() && !replica.follows_redis();
    if takes_writes && keyspace.headroom() == 0 {
        return Some(Cause::OutOfMemory.because("the process has reached its memory limit"));
    }
    if limit == 0 || !takes_writes {
        return None;
    }
    let is_starved = now_ms.abs_diff(replica.vitals.starved_ms.load(Relaxed)) < STARVED_MS
        && keyspace.used_memory() > limit - limit / FULL_WITHIN_ONE_IN;
    match (is_full || is_starved).then(|| replica.unevicted_home())? {
        Some(home) => Some(Cause::OutOfMemory.because(format!(
            "memory is full, and nothing can be evicted: only a home evicts its keys, and {home}"
        ))),
        None if !is_full => None,
        None => Some(match retained_metadata(replica, now_ms) {
            Some(metadata) if keyspace.memory() <= limit => Cause::OutOfMemory
                .because(format!("memory use is above maxmemory, because {metadata}"))
                .with(Detail::Metadata),
            _ => Cause::OutOfMemory
                .because("memory use is above maxmemory, and nothing can be evicted"),
        }),
    }
}

/// The problems of a migration, on the node that runs its links.
fn redis_source(replica: &Replica, now_ms: u64) -> Vec<Problem> {
    let Some(source) = replica.own_redis_source() else { return Vec::new() };
    let has_copy = replica.has_redis_data() && !replica.is_loading_from_redis();
    let (status, mut found) = (replica.redis.status(), Vec::new());
    let lag_ms_max = match replica.settings.replication.lag_limits().millis {
        0 => SOURCE_LAG_MS_MAX,
        millis => millis,
    };
    match (status.phase(), status.error(), status.lag_ms(now_ms)) {
        (LinkPhase::Streaming, _, Some(lag_ms)) if lag_ms > lag_ms_max => {
            let text = format!("replication from {source} lags by {lag_ms} ms");
            found.push(Cause::SourceLagging.because(text));
        }
        (LinkPhase::Streaming, ..) => {}
        (_, Some(error), _) => {
            let text = match has_copy {
                true => format!("replication from {source} has failed: {error}"),
                false => format!("it has no copy of {source}, so do not cut over: {error}"),
            };
            found.push(Cause::SourceDown.because(text));
        }
        (phase, None, _) => {
            let text = format!("the copy of {source} is not current: {}", phase.name());
            found.push(Cause::SourceSyncing.because(text));
        }
    }
    let (used, limit) = (replica.keyspace.memory(), replica.settings.maxmemory.load(Relaxed));
    if limit > 0 && used > limit {
        found.push(Cause::SourceTooLarge.because(format!(
            "the data from {source} takes {used} bytes and maxmemory is {limit}, so a cutover \
             would evict keys or refuse writes"
        )));
    }
    found
}

/// The cause of a recent failover, which may still exist. The successor reports it, because the
/// former leader's own report may not get through.
fn stranded_leader(replica: &Replica) -> Option<Problem> {
    let view = replica.control_plane.view().filter(|_| replica.replication.is_leading())?;
    let former = view.stranded.iter().find_map(|node| view.state.members.get(node))?;
    Some(Cause::ReplicationBlocked.because(format!(
        "{}:{} was replaced as the leader: its small messages arrived, but its log did not",
        former.addresses.client_host, former.addresses.client_port
    )))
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
    let text = format!(
        "{measured}, which needs a failover-timeout of {advised_ms} ms instead of {}",
        timers.timeout_ms
    );
    Some(Cause::Timers.because(text).with(Detail::AdvisedTimeoutMs(advised_ms)))
}
