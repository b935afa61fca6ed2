//! The state that workers share to evict together with other nodes (ADR 79).
//!
//! Invariant: no stripe is locked while one of its mutexes is held, because sampling takes them
//! under a stripe's lock.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use trefoil_clock::{NodeId, Shards, SortedMap};
use trefoil_replication::multi_leader::homes::HomeTable;
use trefoil_store::Keyspace;
use trefoil_store::eviction::{ForeignKey, Ranking};
use trefoil_store::key_list::{KeyList, ListedKey};
use trefoil_store::read_reports::Allowance;

use super::Node;
use crate::mail::Mail;

/// A home whose delete has not arrived after this long counts as failing.
const DELETE_TIMEOUT_MS: u64 = 5_000;
/// A failing home is asked for one key at this interval.
const PROBE_INTERVAL_MS: u64 = 1_000;
/// Probes renew a failure well within this time. An older one says nothing about the home.
const FAILURE_AGE_MAX_MS: u64 = 10_000;
/// Bounds the read reports that wait for the first worker.
const UNSENT_LISTS_MAX: usize = 256;

/// Messages that the first worker has yet to send.
#[derive(Default)]
pub(crate) struct Unsent {
    pub(crate) reads: Vec<KeyList>,
    /// The keys that each home's leader is to evict.
    pub(crate) requests: SortedMap<NodeId, Vec<KeyList>>,
}

/// Read reports and eviction requests on their way to other nodes.
#[derive(Default)]
pub struct RemoteEviction {
    state: Mutex<State>,
    has_unsent: AtomicBool,
    /// The bytes that have been sent on eviction streams.
    pub sent_bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    unsent: Unsent,
    allowance: Allowance,
    /// By the id of the home's leader.
    homes: SortedMap<NodeId, Requests>,
}

/// The keys that one home has been asked to evict, and that are still here.
#[derive(Default)]
struct Requests {
    /// Oldest first, each with the Unix time of its request.
    queue: VecDeque<(ForeignKey, u64)>,
    /// The names in `queue`, by database.
    names: SortedMap<u8, BTreeSet<Vec<u8>>>,
    /// The memory of the keys in `queue`.
    bytes: u64,
    /// When a request last failed, unless one has succeeded since.
    failed_ms: Option<u64>,
}

impl Requests {
    fn takes(&self, db: u8, name: &[u8], now_ms: u64) -> bool {
        match self.failed_ms {
            Some(at_ms) => self.queue.is_empty() && now_ms.abs_diff(at_ms) >= PROBE_INTERVAL_MS,
            None => self.names.get(&db).is_none_or(|names| !names.contains(name)),
        }
    }

    fn fail(&mut self, now_ms: u64) {
        if !self.queue.is_empty() {
            *self = Requests { failed_ms: Some(now_ms), ..Requests::default() };
        }
    }

    /// Forgets the oldest request, unless another worker has done so.
    fn complete(&mut self, key: &ForeignKey) {
        if self.queue.pop_front_if(|(oldest, _)| oldest == key).is_some() {
            self.names.entry(key.db).or_default().remove(&key.name);
            (self.bytes, self.failed_ms) = (self.bytes - key.bytes, None);
        }
    }
}

impl RemoteEviction {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the messages to send, if there are any.
    pub(crate) fn take_unsent(&self) -> Option<Unsent> {
        self.has_unsent.load(Relaxed).then(|| {
            let mut state = self.lock();
            self.has_unsent.store(false, Relaxed);
            std::mem::take(&mut state.unsent)
        })
    }

    /// Whether a key's home can be asked to evict it now.
    pub(crate) fn may_request(&self, table: &HomeTable, db: u8, name: &[u8], now_ms: u64) -> bool {
        name.len() <= KeyList::KEY_BYTES_MAX
            && evictor(table, db, name).is_some_and(|leader| {
                self.lock().homes.get(&leader).is_none_or(|it| it.takes(db, name, now_ms))
            })
    }

    /// Notes that `leader` has declined a request, or may not have received it.
    pub(crate) fn on_failure(&self, leader: NodeId, now_ms: u64) {
        if let Some(requests) = self.lock().homes.get_mut(&leader) {
            requests.fail(now_ms);
        }
    }

    /// The memory that working homes have been asked to free.
    pub(crate) fn requested_bytes(&self) -> u64 {
        self.lock().homes.values().filter(|it| it.failed_ms.is_none()).map(|it| it.bytes).sum()
    }

    /// Forgets the requests whose keys have been deleted, changed or moved, and those that have
    /// failed. Call it inside the gate and outside of any transaction.
    pub(crate) fn settle(&self, keyspace: &Keyspace, table: &HomeTable, now_ms: u64) {
        let leaders: Vec<NodeId> = {
            let (homes, known) = (&mut self.lock().homes, &table.directory().leaders);
            homes.retain(|node, _| known.values().any(|it| it.node == *node && it.is_reachable));
            for requests in homes.values_mut() {
                requests.failed_ms.take_if(|at_ms| now_ms.abs_diff(*at_ms) > FAILURE_AGE_MAX_MS);
            }
            homes.keys().copied().collect()
        };
        for leader in leaders {
            let oldest = || self.lock().homes.get(&leader)?.queue.front().cloned();
            while let Some((key, asked_ms)) = oldest() {
                if key.is_unchanged(keyspace) && evictor(table, key.db, &key.name) == Some(leader) {
                    if now_ms.abs_diff(asked_ms) > DELETE_TIMEOUT_MS {
                        self.on_failure(leader, now_ms);
                    }
                    break;
                }
                if let Some(requests) = self.lock().homes.get_mut(&leader) {
                    requests.complete(&key);
                }
            }
        }
    }
}

/// The leader of another region that is a key's home, if it is reachable and serves the key.
fn evictor(table: &HomeTable, db: u8, name: &[u8]) -> Option<NodeId> {
    let key_home = table.lookup(db, name);
    table.reachable_leader(key_home.home.filter(|_| key_home.awaits.is_none())?)
}

impl Node {
    /// Whether another node evicts this node's keys by how they are used.
    pub(crate) fn reports_reads(&self) -> bool {
        let (replica, settings) = (&self.replica, &self.replica.settings);
        let ranking = settings.eviction_policy().map(|it| it.ranking);
        settings.evicts()
            && matches!(ranking, Some(Ranking::Lru | Ranking::Lfu))
            && (replica.topology().merges() || !replica.replication.is_leading())
    }

    /// The nodes that get this node's read reports, with the shards that each stores.
    pub(crate) fn read_report_targets(&self) -> Vec<(NodeId, Shards)> {
        if !self.replica.replication.is_leading() {
            return self
                .streaming_leader()
                .map(|leader| (leader, Shards::ALL))
                .into_iter()
                .collect();
        }
        let (merging, map) = (&self.replica.merging, self.replica.members());
        let target = |member| {
            let partitions = map
                .copies()
                .map_or(Shards::ALL, |_| merging.served_by(member).with(map.shards_of(member)));
            Some((merging.endpoint(member)?.node, partitions))
        };
        map.others().filter(|it| merging.link(*it).is_up).filter_map(target).collect()
    }

    /// Queues a worker's read reports, as far as the node's allowance goes.
    pub(crate) fn report_reads(&self, mut lists: Vec<KeyList>, now_ms: u64) {
        let mut state = self.remote_eviction.lock();
        let has_backlog = state.unsent.reads.len() >= UNSENT_LISTS_MAX;
        lists.retain(|it| !has_backlog && state.allowance.try_take(it.bytes().len(), now_ms));
        state.unsent.reads.append(&mut lists);
        self.announce_unsent(state);
    }

    /// Asks a key's home to evict it.
    pub(crate) fn request_eviction(&self, table: &HomeTable, key: ForeignKey, now_ms: u64) {
        let Some(leader) = evictor(table, key.db, &key.name) else { return };
        let mut state = self.remote_eviction.lock();
        let State { unsent, homes, .. } = &mut *state;
        let requests = homes.entry(leader).or_default();
        if requests.takes(key.db, &key.name, now_ms) {
            let listed = ListedKey { db: key.db, frequency: 0, name: &key.name };
            KeyList::append(unsent.requests.entry(leader).or_default(), listed);
            requests.names.entry(key.db).or_default().insert(key.name.clone());
            requests.bytes += key.bytes;
            requests.queue.push_back((key, now_ms));
            self.announce_unsent(state);
        }
    }

    fn announce_unsent(&self, state: MutexGuard<'_, State>) {
        let was_announced = self.remote_eviction.has_unsent.swap(true, Relaxed);
        drop(state);
        if !was_announced {
            self.post.post(0, Mail::Wake);
        }
    }
}
