//! A consumer of the changes feed. It reads from random nodes and applies the events to a mirror.
//!
//! It only observes: it has its own random numbers, reads between two steps of the world, and
//! retains no log. A seed therefore gives the same run with and without consumers.

mod logs;

use trefoil_clock::ShardId;
use trefoil_replica::feed::change_slots::{Cursor, Place};
use trefoil_replica::feed::changes::feed::{self, Batch, Start};
use trefoil_replica::feed::changes::{FeedError, Query};
use trefoil_store::slot::slot_of;

use super::cluster::Cluster;
use super::plan::Plan;
use crate::invariants::{Mirror, client_keys, group_of};
use crate::rng::Rng;
use crate::world::{Host, MS, Micros, SECOND};
pub(super) use logs::ReachableLogs;
use logs::responsive;

/// After this long in a healed cluster, the consumer concludes that TRYAGAIN will not end.
const STUCK_AFTER: Micros = 3 * SECOND;
/// The most reads of one attempt to catch up.
const CATCH_UP_READS: usize = 20;
/// Reads with this count meet nodes that run out of time.
const SLOW_COUNT: usize = 2;

pub(super) struct Consumer {
    number: usize,
    rng: Rng,
    /// The mean time between two reads, and the mean number of reads from one node.
    read_gap: Micros,
    reads_per_node: u64,
    due: Micros,
    host: Host,
    /// How the next cursor is created.
    start: Start,
    cursor: Option<Cursor>,
    mirror: Mirror,
    /// Since when the consumer has tried to catch up with the healed cluster.
    catching_up_since: Option<Micros>,
    last_error: Option<FeedError>,
}

impl Consumer {
    /// The consumers of a run. Modes with several logs get more, because more can go wrong there.
    pub(super) fn all(seed: u64, plan: &Plan) -> Vec<Consumer> {
        let mut seeds = Rng::new(!seed);
        let consumer = |number| {
            let mut rng = Rng::new(seeds.roll());
            let is_sharded = plan.shards > 1 && !plan.is_merging();
            Consumer {
                number,
                read_gap: rng.one_of([10 * MS, 30 * MS, 100 * MS]),
                reads_per_node: rng.one_of([1, 5, 30]),
                due: 0,
                host: 0,
                start: if !is_sharded && rng.one_in(3) {
                    Start::Beginning
                } else {
                    Start::Snapshot
                },
                cursor: None,
                mirror: Mirror::default(),
                catching_up_since: None,
                last_error: None,
                rng,
            }
        };
        (0..if plan.shards > 1 { 3 } else { 1 }).map(consumer).collect()
    }

    pub(super) fn read_if_due(&mut self, cluster: &mut Cluster) {
        if self.due > cluster.world.now {
            return;
        }
        let pause = if self.rng.one_in(60) { SECOND } else { 2 * self.read_gap };
        self.due = cluster.world.now + self.rng.below(pause);
        if self.rng.one_in(self.reads_per_node) {
            self.host = self.rng.below(cluster.plan.nodes as u64) as Host;
        }
        let count = self.rng.one_of([1, SLOW_COUNT, 5, 20, 100]);
        match self.read(cluster, count) {
            Some(sources) if self.rng.one_in(3) => _ = self.compare(cluster, &sources),
            Some(_) => {}
            None => self.host = self.rng.below(cluster.plan.nodes as u64) as Host,
        }
    }

    /// Reads from a cluster that has converged, until the mirror has been compared with all its
    /// keys. Otherwise returns what is missing.
    pub(super) fn catch_up(&mut self, cluster: &mut Cluster) -> Option<String> {
        let since = *self.catching_up_since.get_or_insert(cluster.world.now);
        for _ in 0..CATCH_UP_READS {
            match self.read(cluster, Query::default().count) {
                Some(sources) if self.compare(cluster, &sources) => return None,
                Some(_) if cluster.leader_near(self.host) == self.host => {}
                _ => self.host = self.rng.below(cluster.plan.nodes as u64) as Host,
            }
        }
        let is_stuck = self.last_error.is_some() && cluster.world.now > since + STUCK_AFTER;
        if is_stuck && cluster.plan.is_merging() {
            cluster.checker.on_feed_stuck(&format!("{:?}", self.last_error));
            self.start_over(cluster, "feed: restarts after lasting TRYAGAIN");
        }
        let Consumer { number, last_error, cursor, .. } = self;
        Some(format!("P22: consumer {number} does not catch up ({last_error:?}) from {cursor:?}"))
    }

    /// Reads once from a given node. Returns the error, if it is one that the consumer would retry.
    #[cfg(test)]
    pub(super) fn read_from(&mut self, cluster: &mut Cluster, host: Host) -> Option<&FeedError> {
        self.host = host;
        if let Some(sources) = self.read(cluster, Query::default().count) {
            self.compare(cluster, &sources);
        }
        self.last_error.as_ref()
    }

    /// Creates a cursor for a snapshot, without reading from it.
    #[cfg(test)]
    pub(super) fn start_snapshot(&mut self, cluster: &Cluster, host: Host) {
        let node = responsive(&cluster.world, host).expect("the node runs");
        let logs = &mut ReachableLogs::of(&cluster.world, host, false);
        self.cursor =
            Some(feed::start(&node.replica, logs, Start::Snapshot).expect("a healthy cluster"));
    }

    /// Sends one CHANGES READ. If it succeeds, returns the nodes whose logs were read.
    fn read(&mut self, cluster: &mut Cluster, count: usize) -> Option<Vec<Host>> {
        let (world, host) = (&cluster.world, self.host);
        let node = responsive(world, host)?;
        let mut logs = ReachableLogs::of(world, host, count == SLOW_COUNT);
        let result = world.machines[host].clock.during(world.now, || {
            let mut cursor = match &self.cursor {
                Some(it) => Cursor::decode(it.encode().as_bytes()).expect("a cursor is valid"),
                None => feed::start(&node.replica, &mut logs, self.start)?,
            };
            let query = Query { count, ..Query::default() };
            feed::read(&node.replica, &mut logs, &mut cursor, &query).map(|batch| (cursor, batch))
        });
        let ReachableLogs { sources, gaps, .. } = logs;
        match result {
            Ok((cursor, batch)) => {
                self.on_batch(cluster, cursor, batch);
                Some(sources)
            }
            Err(error) => {
                self.on_error(cluster, error, &gaps);
                None
            }
        }
    }

    fn on_batch(&mut self, cluster: &mut Cluster, cursor: Cursor, batch: Batch) {
        let Cluster { world, checker, .. } = cluster;
        let (number, host) = (self.number, self.host);
        let events = self.mirror.apply(&batch.events.into_bytes(), &mut world.coverage);
        assert_eq!(events.len(), batch.count, "a batch counts its events");
        checker.on_feed_batch(host, &self.mirror);
        let before = self.cursor.as_ref();
        let was_copying = before.map_or(self.start == Start::Snapshot, Cursor::is_in_snapshot);
        if was_copying && !cursor.is_in_snapshot() {
            world.coverage.note("feed: snapshots finished");
        }
        for old in before.into_iter().flat_map(Cursor::places) {
            let gained =
                |new: &Place| new.log != old.log && old.slots.without(new.slots) != old.slots;
            let had = |new: &Place| {
                let mut olds = before.into_iter().flat_map(Cursor::places);
                olds.any(|it| it.log == new.log && it.slots.with(new.slots) == it.slots)
            };
            if cursor.places().any(|new| gained(&new) && !had(&new)) {
                world.coverage.note("feed: changes of log");
            }
            let mut same = cursor.places().filter(|new| new.log == old.log);
            if same.any(|new| new.position.epoch > old.position.epoch) {
                world.coverage.note("feed: epochs crossed");
            }
        }
        if before.is_none_or(|before| !cursor.is_covered_by(before)) || !events.is_empty() {
            let places: Vec<_> = cursor.places().map(describe).collect();
            world
                .trace(format_args!("consumer {number} reads {events:?} from n{host}: {places:?}"));
        }
        (self.cursor, self.last_error) = (Some(cursor), None);
    }

    fn on_error(&mut self, cluster: &mut Cluster, error: FeedError, gaps: &[(Host, String)]) {
        let (number, host) = (self.number, self.host);
        if self.last_error.as_ref() != Some(&error) {
            cluster.world.trace(format_args!("consumer {number} gets from n{host}: {error}"));
        }
        let Cluster { world, checker, .. } = cluster;
        let restart = match &error {
            FeedError::Gap(_) => {
                let places: Vec<_> = self.cursor.iter().flat_map(Cursor::places).collect();
                for (host, cause) in gaps {
                    checker.on_feed_gap(world, *host, &places, cause);
                }
                "feed: restarts after GAP"
            }
            FeedError::NoShard(shard) if checker.promises.retired.contains(&ShardId(*shard)) => {
                "feed: restarts after a shard has left"
            }
            FeedError::LostBranch(cause) => {
                checker.on_feed_lost_branch(host, cause);
                "feed: restarts after LOSTBRANCH"
            }
            // A recovery, or the promotion of an empty node, gives the cluster a new id.
            FeedError::Invalid(_) if !checker.promises.keeps_commits => {
                "feed: restarts after a recovery"
            }
            FeedError::Invalid(_) | FeedError::Denied | FeedError::NotStream => {
                return checker.fail("P22", format!("n{host} refuses a read: {error}"));
            }
            FeedError::Unavailable(_) | FeedError::NoShard(_) => {
                return self.last_error = Some(error);
            }
        };
        self.start_over(cluster, restart);
    }

    fn start_over(&mut self, cluster: &mut Cluster, reason: &'static str) {
        cluster.world.coverage.note(reason);
        (self.start, self.cursor, self.mirror) = (Start::Snapshot, None, Mirror::default());
        (self.catching_up_since, self.last_error) = (None, None);
    }

    /// Compares each key that the cursor has read up to a source's last record. Returns whether
    /// that was every key.
    fn compare(&self, cluster: &mut Cluster, sources: &[Host]) -> bool {
        let Cluster { world, checker, plan, .. } = cluster;
        let Some(cursor) = &self.cursor else { return false };
        let mut is_complete = !cursor.is_in_snapshot();
        // There can be many of these, so they are compared only at the end.
        let path_keys = self.catching_up_since.iter().flat_map(|_| self.mirror.path_keys());
        for key in client_keys().chain(path_keys) {
            let slot = slot_of(key.as_bytes());
            let places: Vec<_> = cursor.places().filter(|it| it.slots.has_slot(slot)).collect();
            let source = sources.iter().find_map(|&host| {
                let ([place], node) = (&places[..], world.machines[host].node()?) else {
                    return None;
                };
                let last = node
                    .replica
                    .replication
                    .epochs()
                    .position(node.replica.keyspace.sequencer().last_lsn());
                // In the merging modes, an event can include writes that only the leader has yet.
                let is_exact = (group_of(node).0, last) == (place.log, place.position)
                    && (node.replica.replication.is_leading() || !plan.is_merging())
                    && !checker.is_uncommitted_import(node, slot);
                (is_exact && !place.is_switching && cursor.has_copied(slot)).then_some((host, node))
            });
            is_complete &= source.is_some();
            if let Some((host, node)) = source {
                checker.check_mirror(self.number, &self.mirror, &key, host, node);
                world.coverage.note("feed: keys compared");
            }
        }
        is_complete
    }
}

fn describe(Place { log, position, slots, is_switching }: Place) -> String {
    let (count, note) = (slots.slot_count(), if is_switching { ", switching" } else { "" });
    format!("log {log} at {}:{}, {count} slots{note}", position.epoch, position.lsn)
}
