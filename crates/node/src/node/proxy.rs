//! The state that a proxy's workers share with the threads that watch its cluster.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use trefoil_clock::{ClusterId, NodeId, RegionId, ShardId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_replica::Replica;
use trefoil_replica::single_leader::replication::{LinkState, Role};
use trefoil_replica::sync::lock;
use trefoil_wire::refusal::ErrorReply;

use super::Node;
use crate::figures::FiguresView;

/// What a proxy knows beyond a follower's leader link and slot table.
#[derive(Default)]
pub struct Proxy {
    view: Mutex<ProxyView>,
    /// When the leader was asked for the ACL users that are in force, on the lease clock.
    pub(crate) users_asked_ms: AtomicU64,
    /// A client has subscribed, so the proxy needs the leaders' messages.
    pub(crate) wants_messages: AtomicBool,

    /// How often the proxy has moved to another cluster or region.
    pub(crate) moves: AtomicU32,
    /// Until when the one that it has left may answer the commands in flight, on the lease clock.
    pub(crate) former_until_ms: AtomicU64,
    /// A worker routes data commands only in a turn that began after this many replication changes.
    /// An earlier turn may have cached the former cluster's leader, slots or epochs.
    pub(crate) routes_from: AtomicU64,
    /// Commands are paused, and the proxy waits for those in flight before it leaves its region.
    is_settling: AtomicBool,
    /// The number of INFO commands that have asked for new figures.
    pub(crate) figures_ticket: AtomicU64,
    /// Each ends the pause of one polling link.
    pollers: Mutex<Vec<Weak<dyn Fn() + Send + Sync>>>,
}

/// The cluster as a proxy sees it.
#[derive(Default)]
pub struct ProxyView {
    /// The peer address of each known node.
    pub addresses: SortedMap<NodeId, PeerAddress>,
    /// The same for the nodes of the next cluster and of former ones.
    pub(crate) outside: SortedMap<NodeId, PeerAddress>,
    /// Since when data commands wait for a cutover, and their error after `leader-wait`.
    pub(crate) pause: Option<(u64, ErrorReply)>,
    /// The leader of each shard. In a leaderless cluster, the one node that gets all commands.
    pub leaders: SortedSet<NodeId>,
    /// In a leaderless cluster, the members that respond and can serve.
    pub members: SortedSet<NodeId>,
    /// The members that have recently had a quorum. Commands in flight there are not given up.
    pub(crate) working: SortedSet<NodeId>,
    /// The cluster is leaderless, and a node does not receive the writes to all keys.
    pub is_partitioned: bool,
    /// Since when the proxy's leader has been unreachable, on the lease clock.
    pub(crate) unled_since_ms: Option<u64>,
    /// The input of INFO.
    pub figures: FiguresView,
    /// The shards that have slots, and whether the leader of each is reachable and has its lease.
    pub shards: Vec<(ShardId, bool)>,
    /// The nodes that are sending their published messages.
    pub feeds: SortedSet<NodeId>,
    /// The follower that serves reads.
    pub replica: Option<NodeId>,
    /// The region in the cluster's session tokens.
    pub region: RegionId,
    /// The ids in the session tokens of the second region, while that works.
    pub(crate) other_region: Option<(ClusterId, RegionId)>,
    /// The proxy uses the region in `fallback`.
    pub is_on_fallback: bool,
    /// The workers that have had no command in flight since the proxy began to settle.
    pub(crate) settled: SortedSet<usize>,
    /// The number of regions, or of a key's replicas in leaderless mode.
    pub replicas: Option<usize>,
    /// The watched addresses, and whether each has responded within the last second.
    pub links: Vec<(String, bool)>,
}

impl Proxy {
    /// Locks the view. Every worker needs it, so hold it briefly.
    pub fn view(&self) -> MutexGuard<'_, ProxyView> {
        lock(&self.view)
    }

    /// Makes data commands wait for a cutover. Returns since when they do, on the lease clock.
    pub(crate) fn pause(&self, now_ms: u64, error: ErrorReply) -> u64 {
        self.routes_from.store(u64::MAX, SeqCst);
        let mut view = self.view();
        let since_ms = view.pause.as_ref().map_or(now_ms, |(since_ms, _)| *since_ms);
        view.pause = Some((since_ms, error));
        since_ms
    }

    /// Ends the pause, if there is one.
    pub(crate) fn resume(&self, replica: &Replica) {
        if self.view().pause.take().is_some() {
            self.routes_from.store(replica.replication.changes() + 1, SeqCst);
            replica.note_answer();
        }
    }

    /// Has the workers report when their commands in flight have ended. Call it after
    /// [`Proxy::pause`], so that a worker that sees it also forwards nothing more.
    pub(crate) fn begin_settling(&self) {
        self.view().settled.clear();
        self.is_settling.store(true, SeqCst);
    }

    pub(crate) fn end_settling(&self) {
        self.is_settling.store(false, SeqCst);
    }

    #[inline]
    pub(crate) fn is_settling(&self) -> bool {
        self.is_settling.load(SeqCst)
    }

    /// Registers a polling link, for as long as `wake` exists.
    pub(crate) fn add_poller(&self, wake: &Arc<dyn Fn() + Send + Sync>) {
        let mut pollers = lock(&self.pollers);
        pollers.retain(|it| it.strong_count() > 0);
        pollers.push(Arc::downgrade(wake));
    }

    /// Has the nodes asked for their figures now. Returns the ticket that their answers will have.
    pub(crate) fn request_figures(&self) -> u64 {
        let ticket = self.figures_ticket.fetch_add(1, Relaxed) + 1;
        lock(&self.pollers).iter().filter_map(Weak::upgrade).for_each(|wake| wake());
        ticket
    }
}

impl ProxyView {
    /// A node's peer address, also if it is on the other side of a migration.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<&PeerAddress> {
        self.addresses.get(&node).or_else(|| self.outside.get(&node))
    }

    /// Whether a node is on the other side of a migration.
    #[must_use]
    pub fn is_outside(&self, node: NodeId) -> bool {
        self.outside.contains_key(&node) && !self.addresses.contains_key(&node)
    }

    /// The nodes through which published messages enter the cluster.
    pub(crate) fn publishers(&self) -> impl Iterator<Item = NodeId> {
        self.leaders.union(&self.members).copied()
    }
}

impl Node {
    /// How often this process, as a proxy, has moved to another cluster or region.
    pub(crate) fn proxy_moves(&self) -> u32 {
        self.proxy.moves.load(SeqCst)
    }

    /// On the proxy of a leaderless cluster, whether the commands in flight on a member can still
    /// be answered.
    pub(crate) fn is_member_working(&self, member: NodeId) -> bool {
        self.proxy.view().working.contains(&member)
    }

    /// Whether this node is a follower that a proxy may read from.
    pub(crate) fn serves_proxy_reads(&self) -> bool {
        let (replication, topology) = (&self.replica.replication, self.topology());
        replication.role() == Role::Following
            && replication.is_ready()
            && replication.leader().is_some_and(|link| link.state == LinkState::Streaming)
            && !(topology.is_witness() || topology.is_sharded() || topology.is_leaderless())
    }

    /// On a proxy, the follower that serves reads.
    pub(crate) fn read_replica(&self) -> Option<NodeId> {
        self.proxy.view().replica
    }
}
