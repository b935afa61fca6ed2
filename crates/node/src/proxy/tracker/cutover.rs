//! Moves a proxy to the target of `trefoil migrate`.
//!
//! Once a node reports a fence, the proxy also polls the target. It leaves its cluster when a node
//! there reports the same migration as opened, which is final. Data commands pause from the
//! leader's fence until it is lifted, or until the target's leaders can take them.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::{EpochTable, NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::{ControlState, FIRST_SHARD};
use trefoil_replica::Fence;

use super::{Contact, Fallback, Link, Poll, Report, SILENCE_MS_MAX, Tracker, check_renames};
use crate::node::{Node, Proxy, ProxyView};

/// The pause between polls and between steps while commands wait for a cutover.
const URGENT_MS: u64 = 10;
/// After a move, commands wait this long for a silent shard and for the message feeds.
const ARRIVAL_MS: u64 = 1_000;
/// The time that the former cluster has to answer the commands in flight.
const FORMER_MS_MAX: u64 = 5_000;
/// Messages are received from both clusters for this long, because proxies move one by one.
const OVERLAP_MS: u64 = 5_000;

/// The progress of a move.
#[derive(Default)]
pub(super) struct Cutover {
    /// The fence in the leader's last report.
    pub(super) leader_fence: Option<Fence>,
    /// The fence whose target is being polled.
    next: Option<Fence>,
    /// The fence that the proxy has followed, and when. It is kept until the target can serve.
    arrival: Option<(Fence, u64)>,
    /// The publishers of the next and the former cluster.
    feeds: SortedMap<NodeId, OutsideFeed>,
    is_urgent: bool,
}

struct OutsideFeed {
    until_ms: u64,
    is_leaderless: bool,
}

fn contacts(fence: &Fence) -> Vec<Contact> {
    fence.peers.split(',').filter_map(|address| address.parse().ok()).map(Contact::Peer).collect()
}

fn log_move(fence: &Fence, cluster_name: &str) {
    let (clients, peers) = (fence.clients.escape_debug(), fence.peers.escape_debug());
    let name = match cluster_name {
        "" => "without --cluster-name".to_owned(),
        name => format!("with --cluster-name {name}"),
    };
    tracing::warn!(
        "following a migration to another cluster; before the old one is shut down, configure \
         this proxy with --cluster {clients} or --cluster-peers {peers}, and {name}"
    );
}

/// Makes a proxy that has a cluster name check the target's from now on.
fn take_name(node: &Node, cluster_name: &str) {
    let settings = &node.replica.settings;
    if !settings.network.cluster_name().is_empty()
        && let Err(error) =
            trefoil_config::set(settings, &[(b"cluster-name", cluster_name.as_bytes())])
    {
        tracing::error!("cannot take the cluster-name of the migration's target: {error}");
    }
}

impl Cutover {
    /// The nodes to poll in the next cluster.
    pub(super) fn targets(&self) -> Vec<Contact> {
        self.next.as_ref().map(contacts).unwrap_or_default()
    }

    pub(super) fn publishers(&self) -> impl Iterator<Item = NodeId> {
        self.feeds.keys().copied()
    }

    /// The fence that keeps data commands from running.
    fn obstacle(&self) -> Option<&Fence> {
        self.leader_fence.as_ref().or(self.arrival.as_ref().map(|(fence, _)| fence))
    }
}

impl Tracker {
    /// Shortens a pause while commands wait for a cutover.
    pub(in crate::proxy) fn pause_ms(&self, usual_ms: u64) -> u64 {
        if self.cutover.is_urgent { URGENT_MS } else { usual_ms }
    }

    /// Whether a node that sends its messages belongs to a leaderless cluster.
    pub(in crate::proxy) fn is_leaderless(&self, publisher: NodeId) -> bool {
        self.cutover.feeds.get(&publisher).map_or(self.members.is_some(), |it| it.is_leaderless)
    }

    /// Whether a contact is in the next cluster.
    pub(in crate::proxy) fn is_target(&self, contact: &Contact) -> bool {
        self.cutover.targets().contains(contact)
    }

    /// Moves to the target if this report shows that it is open. Returns false if the report is
    /// from the next or a former cluster. `cluster_name` is that of the polled node.
    pub(in crate::proxy) fn admit(
        &mut self,
        node: &Node,
        contact: &Contact,
        poll: &Poll,
        cluster_name: &str,
    ) -> bool {
        let proxy = &node.proxy;
        let report = &poll.report;
        let is_known = proxy.view().addresses.contains_key(&report.node);
        let next = self.cutover.next.as_ref();
        let Some(fence) = next.filter(|it| !is_known && contacts(it).contains(contact)).cloned()
        else {
            // Two static member lists with the same names also have the same id.
            return self.wants(contact);
        };
        if report.leading.is_some() {
            let is_leaderless = report.member().is_some_and(|member| member.is_leaderless);
            let feed = OutsideFeed { until_ms: poll.at_ms + OVERLAP_MS, is_leaderless };
            self.cutover.feeds.insert(report.node, feed);
            proxy.view().outside.insert(report.node, poll.address.clone());
        }
        let checked = match report.migration.opened.as_ref() == Some(&fence.id) {
            true => check_renames(report),
            false => Err("this migration has not opened it".into()),
        };
        if let Err(reason) = checked {
            self.links.insert(contact.clone(), Link::Down(reason));
            return false;
        }
        log_move(&fence, cluster_name);
        self.leave_cluster(node, proxy, fence, poll.at_ms);
        take_name(node, cluster_name);
        true
    }

    /// Forgets the cluster, and starts again with the fence's addresses.
    fn leave_cluster(&mut self, node: &Node, proxy: &Proxy, fence: Fence, now_ms: u64) {
        proxy.pause(now_ms, fence.error());
        self.forget_cluster(node, now_ms);
        // The second region belongs to the former cluster.
        self.fallback.cancel(node);
        self.fallback = Fallback::default();
        self.seeds = contacts(&fence);
        self.wanted.retain(|it| matches!(it, Contact::Feed(_)) || self.seeds.contains(it));
        self.cutover.arrival = Some((fence, now_ms));
    }

    /// Drops all that the proxy knows of its cluster or region. Commands must be paused, so that a
    /// worker that sees any change also sees the count of moves.
    pub(super) fn forget_cluster(&mut self, node: &Node, now_ms: u64) {
        let proxy = &node.proxy;
        proxy.former_until_ms.store(now_ms + FORMER_MS_MAX, Relaxed);
        proxy.moves.fetch_add(1, SeqCst);
        let mut view = proxy.view();
        let former = std::mem::take(&mut *view);
        let (until_ms, is_leaderless) = (now_ms + OVERLAP_MS, self.members.is_some());
        let feeds = former.publishers().map(|it| (it, OutsideFeed { until_ms, is_leaderless }));
        self.cutover.feeds.extend(feeds);
        let ProxyView { addresses, mut outside, feeds, pause, .. } = former;
        outside.extend(addresses);
        *view = ProxyView { outside, pause, feeds, ..ProxyView::default() };
        drop(view);
        node.replica.topology.set_called_leaderless(false);
        let replica = &node.replica;
        replica.sessions.reset_all();
        replica.replication.set_epochs(EpochTable::default());
        replica.sharding.set_state(&ControlState::new(replica.replication.cluster()), FIRST_SHARD);
        node.tracking.on_remote_all_changed();

        self.links.clear();
        self.arrival_contacts.clear();
        self.clusters.clear();
        self.known_epochs = SortedSet::new();
        self.branch = EpochTable::default();
        self.control = None;
        self.members = None;
        self.leader = None;
        self.position = None;
        self.history = None;
        self.cutover.leader_fence = None;
        self.cutover.next = None;
        self.cutover.is_urgent = true;
    }

    /// Follows the reported fences, and pauses or resumes the data commands.
    pub(super) fn step_cutover(&mut self, node: &Node, proxy: &Proxy, now_ms: u64) {
        self.cutover.feeds.retain(|_, feed| now_ms < feed.until_ms);
        let is_early = matches!(self.cutover.arrival, Some((_, at)) if now_ms < at + ARRIVAL_MS);
        if self.cutover.arrival.is_some() && self.can_serve_target(proxy, is_early, now_ms) {
            self.cutover.arrival = None;
        }
        // A source that has lost its leader still names the target.
        let reported = || self.reports(now_ms).find_map(|it| it.migration.fence.clone());
        self.cutover.next = self.cutover.leader_fence.clone().or_else(reported);
        let Some(fence) = self.cutover.obstacle() else {
            self.cutover.is_urgent = self.step_fallback(node, now_ms);
            if !self.cutover.is_urgent {
                proxy.resume(&node.replica);
            }
            return;
        };
        let paused_ms = now_ms.saturating_sub(proxy.pause(now_ms, fence.error()));
        self.fallback.cancel(node);
        let wait_ms = node.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        self.cutover.is_urgent = is_early || paused_ms < wait_ms;
    }

    fn reports(&self, now_ms: u64) -> impl Iterator<Item = &Report> {
        self.links.values().filter_map(move |it| Some(&it.within(SILENCE_MS_MAX, now_ms)?.report))
    }

    /// Each shard is opened by itself. A waiting script may publish, so the feeds come first.
    fn can_serve_target(&self, proxy: &Proxy, is_early: bool, now_ms: u64) -> bool {
        let view = proxy.view();
        let leaders = || self.reports(now_ms).filter(|it| view.leaders.contains(&it.node));
        let has_feeds = !proxy.wants_messages.load(Relaxed)
            || view.publishers().all(|it| view.feeds.contains(&it));
        let has_leaders = leaders().map(|it| it.node).collect::<SortedSet<_>>() == view.leaders;
        self.position.is_some()
            && leaders().all(|it| it.migration.opened.is_some())
            && (!is_early || has_feeds && has_leaders)
    }

    /// Why a cutover keeps the proxy from serving, if it does.
    pub(super) fn cutover_problem(&self) -> Option<String> {
        let fence = self.cutover.obstacle()?;
        let outcomes = match self.cutover.leader_fence {
            Some(_) => self.describe(&contacts(fence)),
            None => "not all of its leaders have reported that they are open".into(),
        };
        let address = fence.clients.escape_debug();
        Some(format!("the data has moved to {address}, which the proxy cannot use ({outcomes})"))
    }
}
