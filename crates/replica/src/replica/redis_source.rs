//! Whether the cluster follows a Redis server. The catalog says so on every node.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::{Arc, PoisonError};

use trefoil_clock::ShardId;
use trefoil_store::catalog::{Change, Namespace};

use super::Replica;
use crate::export::redis_links::{
    Coverage, Cutover, LOADING, LinkPhase, POSITION, SOURCE, STOPPED, Slots, Source, lock,
};
use crate::storage::snapshot::state::SnapshotStatus;

impl Replica {
    /// In [`Replica::special`]: only the Redis source changes keys.
    const FOLLOWS_REDIS: u64 = 1 << 12;
    /// In [`Replica::special`]: the data is part of the source's RDB.
    const LOADS_REDIS: u64 = 1 << 13;

    /// Whether client writes, expiry and eviction are off because the cluster follows a Redis
    /// server.
    #[inline]
    #[must_use]
    pub fn follows_redis(&self) -> bool {
        self.special.load(Relaxed) & Replica::FOLLOWS_REDIS != 0
    }

    /// Whether a full sync from the source has replaced only part of the data.
    #[must_use]
    pub fn is_loading_from_redis(&self) -> bool {
        self.special.load(Relaxed) & Replica::LOADS_REDIS != 0
    }

    /// Whether a link has stopped, here or on another node, and has not got past the cause since.
    #[must_use]
    pub fn is_redis_link_stopped(&self) -> bool {
        self.redis_entry(STOPPED).is_some() || self.redis.status().phase() == LinkPhase::Stopped
    }

    /// Brings both flags up to date. A worker calls it whenever it has entered the gate.
    #[inline]
    pub fn notice_redis_source(&self) {
        if self.keyspace.catalog().version(Namespace::RedisSource)
            != self.redis.noticed_version.load(Acquire)
        {
            self.update_redis_flags();
        }
    }

    #[cold]
    fn update_redis_flags(&self) {
        let adopting = lock(&self.redis.adopting);
        let version = self.keyspace.catalog().version(Namespace::RedisSource);
        let follows = adopting.is_some() || self.redis_entry(SOURCE).is_some();
        let loads = follows && self.redis_entry(POSITION).as_deref() == Some(LOADING.as_bytes());
        for (flag, is_set) in [(Replica::FOLLOWS_REDIS, follows), (Replica::LOADS_REDIS, loads)] {
            if is_set {
                self.special.fetch_or(flag, SeqCst);
            } else {
                self.special.fetch_and(!flag, SeqCst);
            }
        }
        self.redis.noticed_version.store(version, Release);
    }

    /// Refuses writes while a follower becomes a leader in order to store `source`.
    pub fn set_adopting_redis(&self, source: Option<&Source>) {
        *lock(&self.redis.adopting) = source.cloned();
        self.update_redis_flags();
    }

    /// The server that the cluster follows.
    #[must_use]
    pub fn redis_source(&self) -> Option<Source> {
        Source::decode(&self.redis_entry(SOURCE)?)
    }

    /// The source, if this node has to run the link to it.
    #[must_use]
    pub fn own_redis_source(&self) -> Option<Source> {
        self.redis_source()
            .filter(|source| self.replication.is_leading() && source.region == self.link_owner())
    }

    /// Describes a source whose link this node, or its successor as leader, would run.
    #[must_use]
    pub fn new_redis_source(&self, host: &str, port: u16, since_ms: u64) -> Source {
        Source { host: host.into(), port, since_ms, region: self.link_owner(), is_cluster: false }
    }

    /// Checks that this region may write any key, as a link to a Redis server does.
    ///
    /// # Errors
    /// Another region is a home.
    pub fn check_homes_for_redis(&self) -> Result<(), String> {
        let Some(table) = self.home_table() else { return Ok(()) };
        let mut homes = table.key_homes().filter_map(|it| it.home);
        match homes.find(|home| *home != table.directory().own) {
            Some(home) => Err(format!(
                "a link to a Redis server writes all keys, but region \"{}\" is the home of some; \
                 move them here with HOME SET until the cutover",
                table.name(home)
            )),
            None => Ok(()),
        }
    }

    /// Whether the cluster follows a Redis server or has ever done so.
    #[must_use]
    pub fn has_followed_redis(&self) -> bool {
        self.keyspace.catalog().is_written(Namespace::RedisSource, SOURCE)
    }

    /// A shard's copy of the Redis Cluster that it followed last.
    #[must_use]
    pub fn redis_coverage(&self, shard: ShardId) -> Option<Coverage> {
        Coverage::decode(&self.redis_entry(&Coverage::name(shard))?)
    }

    /// The cutover from a Redis Cluster that awaits its final reply.
    #[must_use]
    pub fn redis_cutover(&self) -> Option<Cutover> {
        Cutover::decode(&self.redis_entry(Cutover::NAME)?)
    }

    /// The slots whose owners lack a complete copy of the Redis Cluster named at `since_ms`.
    #[must_use]
    pub fn slots_missing_from_redis(&self, since_ms: u64) -> Slots {
        let table = self.sharding.table();
        let shards = table.as_ref().map_or(vec![self.sharding.shard()], |it| it.data_shards());
        let mut copied = Slots::default();
        for shard in shards {
            let coverage = self.redis_coverage(shard).filter(|it| it.since_ms == since_ms);
            let slots = coverage.into_iter().flat_map(|it| it.slots.ranges()).flatten();
            copied.extend(
                slots.filter(|&slot| table.as_ref().is_none_or(|it| it.owner(slot) == shard)),
            );
        }
        Slots::all().without(&copied)
    }

    /// The saves that SAVE, BGSAVE and LASTSAVE are about: RDB files if the node writes them, and
    /// otherwise snapshots.
    #[must_use]
    pub fn saves(&self) -> &SnapshotStatus {
        if self.redis.writes_rdb.load(Relaxed) { &self.redis.rdb_saves } else { &self.snapshots }
    }

    /// Whether the data has come from a source, instead of from clients.
    #[must_use]
    pub fn has_redis_data(&self) -> bool {
        self.redis_entry(POSITION).is_some()
    }

    /// The catalog changes that set or clear the source. The position survives a switch between two
    /// sources, which may share a history.
    #[must_use]
    pub fn redis_source_changes(&self, source: Option<&Source>) -> Vec<Change> {
        let mut changes = vec![Change { name: SOURCE.into(), value: source.map(Source::encode) }];
        if source.is_none() || self.redis_source().is_none() {
            changes.push(Change { name: POSITION.into(), value: None });
            changes.extend(
                self.redis_entry(STOPPED).map(|_| Change { name: STOPPED.into(), value: None }),
            );
        }
        if source.is_some() && self.redis_cutover().is_some() {
            changes.push(Cutover::change(None));
        }
        changes
    }

    /// An entry of the catalog's namespace for the source.
    #[must_use]
    pub fn redis_entry(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        self.keyspace.catalog().get(Namespace::RedisSource, name)
    }

    fn link_owner(&self) -> String {
        let name = self.settings.replication.region.read().unwrap_or_else(PoisonError::into_inner);
        if self.topology().merges() { String::from_utf8_lossy(&name).into() } else { String::new() }
    }
}
