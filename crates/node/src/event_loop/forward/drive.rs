//! Drives the clients' lanes from a worker's loop: sending, relaying and timeouts.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use trefoil_clock::{NodeId, RegionId};
use trefoil_cluster::sharding::SlotTable;
use trefoil_config::region_map::Participation;
use trefoil_replica::merging::state::Endpoint;
use trefoil_wire::mux::Event;

use super::super::EventLoop;
use super::failure::LaneFailure;
use super::{Lane, Target};
use crate::event_loop::links::StreamRequest;
use crate::event_loop::stream_header::Purpose;
use crate::node::Node;

/// A client's streams are closed after this long without a command.
const IDLE_MS_MAX: u64 = 60_000;
/// The time that a replaced leader has to report what it has done.
const FORMER_MS_MAX: u64 = 50;
/// How often timeouts and retries are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

const LEADER_CHANGED: &str = "the leader changed";

/// The keys of the clients whose lanes need attention.
#[derive(Default)]
pub(in crate::event_loop) struct Upstreams {
    /// Clients with commands to send.
    pub(in crate::event_loop) touched: Vec<usize>,
    /// Clients with a lane that has data or has ended.
    readable: Vec<usize>,
    /// Clients that wait for replies.
    waiting: Vec<usize>,
    /// The last known leader, and when it was first seen, in Unix milliseconds.
    leader: (Option<NodeId>, u64),
    /// The version of the routing table, and when it was first seen.
    routes: (u64, u64),
    check_due_ms: u64,
}

impl Upstreams {
    /// The longest that the loop may sleep, if replies are outstanding or a retry is scheduled.
    pub(in crate::event_loop) fn timeout(&self, has_retries: bool) -> Option<Duration> {
        (has_retries || !self.waiting.is_empty()).then_some(CHECK_INTERVAL)
    }

    /// Whether no client has a forwarded command without a reply.
    pub(in crate::event_loop) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.touched.is_empty()
    }

    /// Whether the lanes are due to be checked. If so, schedules the next check.
    fn take_check(&mut self, now_ms: u64) -> bool {
        let interval_ms = CHECK_INTERVAL.as_millis() as u64;
        // The second condition keeps the checks running after the clock has been set back.
        let is_due = now_ms >= self.check_due_ms || now_ms + 2 * interval_ms <= self.check_due_ms;
        if is_due {
            self.check_due_ms = now_ms + interval_ms;
        }
        is_due
    }
}

/// For how long a value has been `current`. `seen` holds the last value and when it was first seen.
fn age_ms<T: PartialEq>(seen: &mut (T, u64), current: T, now_ms: u64) -> u64 {
    if seen.0 != current {
        *seen = (current, now_ms);
    }
    now_ms.saturating_sub(seen.1)
}

/// Whether the cluster is sharded, and `node` leads no shard.
fn is_deposed(table: Option<&SlotTable>, node: NodeId) -> bool {
    table.is_some_and(|table| table.leaders.values().all(|leader| leader.node != node))
}

impl EventLoop {
    pub(super) fn on_lane_event(&mut self, event: &Event) {
        let (Event::Readable(key) | Event::Writable(key) | Event::Ended(key) | Event::Marked(key)) =
            *event
        else {
            return;
        };
        let Some(connection) = self.connections.get_mut(key) else { return };
        let Some(upstream) = &mut connection.upstream else { return };
        if matches!(event, Event::Marked(_)) {
            upstream.update_marks();
            if upstream.lanes.iter().all(|lane| lane.idle.is_none()) {
                return;
            }
        }
        let (is_listed, list) = match event {
            Event::Writable(_) => (&mut upstream.touched, &mut self.upstreams.touched),
            _ => (&mut upstream.readable, &mut self.upstreams.readable),
        };
        if !std::mem::replace(is_listed, true) {
            list.push(key);
        }
    }

    /// Passes on the replies that have arrived, at the start of a turn.
    pub(in crate::event_loop) fn relay(&mut self) {
        for key in std::mem::take(&mut self.upstreams.readable) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            connection.upstream.iter_mut().for_each(|upstream| upstream.readable = false);
            self.relay_to(key, None);
        }
    }

    /// Whether a slow client has made room for more replies, or delayed commands can be sent.
    pub(in crate::event_loop) fn can_relay(&self) -> bool {
        let readable = &self.upstreams.readable;
        readable
            .iter()
            .any(|&key| self.connections.get(key).is_some_and(|it| !it.exceeds_congestion_bound()))
            || self
                .upstreams
                .touched
                .iter()
                .any(|&key| self.connections.get(key).is_some_and(|it| !it.is_waiting()))
    }

    /// Relays one client's replies, after giving up the oldest reply's lane if there is a
    /// `failure`.
    fn relay_to(&mut self, key: usize, mut failure: Option<LaneFailure>) {
        let (node, now_ms) = (&self.worker.node, self.worker.now_ms());
        let Some(connection) = self.connections.get_mut(key) else { return };
        let Some(mut upstream) = connection.upstream.take() else { return };
        while let Some(failure) =
            failure.take().or_else(|| upstream.receive(connection, node, now_ms).err())
        {
            let Some(failure) = upstream.inquire(failure, node, now_ms) else {
                upstream.report(&mut connection.session);
                continue;
            };
            let resolution = connection.on_lane_failed(&mut upstream, &failure, node, now_ms);
            node.replica.replication.unknown.fetch_add(resolution.unknown, Relaxed);
            if resolution.again && !std::mem::replace(&mut connection.parked, true) {
                self.parked.push(key);
            }
            if !std::mem::replace(&mut upstream.touched, true) {
                self.upstreams.touched.push(key);
            }
            self.needs_turn |= connection.parked;
        }
        if std::mem::take(&mut upstream.has_pinned) {
            self.needs_turn = true;
            if !std::mem::replace(&mut connection.parked, true) {
                self.parked.push(key);
            }
        }
        let may_send = upstream.inquiry.is_some()
            || (!upstream.expected.is_empty() && upstream.lanes.iter().any(|lane| lane.hands_off));
        if may_send && !std::mem::replace(&mut upstream.touched, true) {
            self.upstreams.touched.push(key);
        }
        if upstream.is_paused(connection) && !std::mem::replace(&mut upstream.readable, true) {
            self.upstreams.readable.push(key);
        }
        connection.upstream = Some(upstream);
        connection.enlist_if_waiting(key, &mut self.waiting);
        connection.enlist(key, &mut self.flush);
    }

    /// Sends the commands and messages of this turn to all their targets.
    pub(in crate::event_loop) fn send_upstream(&mut self) {
        let (node, environment) = (&self.worker.node, &mut *self.environment);
        for key in std::mem::take(&mut self.upstreams.touched) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let is_uncommitted = connection.is_waiting();
            let Some(upstream) = &mut connection.upstream else { continue };
            upstream.ask_position();
            if !upstream.expected.is_empty() && !std::mem::replace(&mut upstream.listed, true) {
                self.upstreams.waiting.push(key);
            }
            let routes = connection.session.routes();
            routes.follows_local_writes &= is_uncommitted;
            if routes.follows_local_writes {
                self.upstreams.touched.push(key);
                continue;
            }
            upstream.touched = false;
            let login = &connection.session.login;
            let client = upstream.client.as_deref();
            let shard = upstream.split.as_ref().and_then(|split| split.gather.awaited_shard());
            let mut send = |lane: &mut Lane| {
                let end = lane.end();
                if lane.written >= end || lane.has_failed {
                    return;
                }
                let (to, purpose) = match lane.target {
                    Target::Rerouted => match shard {
                        Some(shard) => (node.id, Purpose::RerouteToShard(lane.to.0, shard.0)),
                        None => (node.id, Purpose::Reroute(lane.to.0)),
                    },
                    Target::Follower => (lane.to, Purpose::Reads),
                    Target::Handoff => (lane.to, Purpose::Commands),
                    Target::Home(_) => (lane.to, Purpose::HomedCommands),
                    _ if lane.hops > 0 => (lane.to, Purpose::RelayedCommands(lane.hops)),
                    _ => (lane.to, Purpose::RecordedCommands),
                };
                let request = StreamRequest { to, purpose, login, client, token: key };
                lane.stream.get_or_insert_with(|| self.links.open(node, &request, environment));
                lane.write(end);
            };
            upstream.lanes.iter_mut().for_each(&mut send);
            if let Some(attempt) = upstream.inquiry.as_mut().and_then(|it| it.attempt.as_mut()) {
                send(attempt);
            }
            upstream.handoff.ask(node, self.worker.now_ms());
            upstream.handoff.lane.iter_mut().for_each(&mut send);
            upstream.zone_sync.ask(node, self.worker.now_ms());
            upstream.zone_sync.lanes().for_each(&mut send);
            upstream.report(&mut connection.session);
            connection.cancel_forwarded(self.worker.now_ms());
        }
        self.step_side_streams();
        self.links.write();
    }

    /// Gives up lanes whose replies are overdue or whose leader has been replaced.
    pub(in crate::event_loop) fn check_upstreams(&mut self, now_ms: u64) {
        if !self.upstreams.take_check(now_ms) {
            return;
        }
        let timeout_ms = self.worker.replica.settings.freshness.forward_timeout_ms.load(Relaxed);
        let leader = known_leader(&self.worker.node);
        let led_ms = age_ms(&mut self.upstreams.leader, leader, now_ms);
        let sharding = &self.worker.replica.sharding;
        let routed_ms = age_ms(&mut self.upstreams.routes, sharding.version(), now_ms);
        let table = sharding.table().filter(|_| routed_ms >= FORMER_MS_MAX);
        let node = &self.worker.node;
        let reachable = node.topology().merges().then(|| node.replica.merging.reachable_peers());
        let mut waiting = std::mem::take(&mut self.upstreams.waiting);
        waiting.sort_unstable();
        waiting.dedup();
        for key in waiting {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            connection.cancel_forwarded(now_ms);
            connection.extend_for_pause(&self.worker.node, now_ms);
            let Some(upstream) = &mut connection.upstream else { continue };
            let Some(first) = upstream.expected.front() else {
                upstream.listed = false;
                continue;
            };
            self.upstreams.waiting.push(key);
            if upstream.readable && upstream.inquiry.is_none() {
                // The client is slow, not the target.
                upstream.progress_ms = now_ms;
                continue;
            }
            let (lane, node) = (&upstream.lanes[first.lane], &self.worker.node);
            if lane.has_failed {
                // An inquiry has its own timeouts.
                self.relay_to(key, None);
                continue;
            }
            let due_ms = first.since_ms.max(upstream.progress_ms).saturating_add(timeout_ms);
            // Once a rerouting session has the commands, its own timeouts apply.
            let is_due = timeout_ms != 0
                && now_ms >= due_ms
                && !(upstream.holds_job_for_zone() && connection.session.waits_out_outages(node))
                && (lane.target != Target::Rerouted || lane.written == 0);
            let is_former = leader.is_some_and(|it| it != lane.to)
                && !outlasts_leader(lane, node)
                && (lane.written == 0 || led_ms >= FORMER_MS_MAX);
            let gone = match lane.target {
                _ if is_former => Some(LEADER_CHANGED),
                _ if upstream.delays_move(lane, node) => Some("the proxy is leaving its region"),
                Target::Follower if node.read_replica() != Some(lane.to) => {
                    Some("it no longer serves reads")
                }
                Target::Replica if is_deposed(table.as_deref(), lane.to) => Some(LEADER_CHANGED),
                Target::Home(home) => home_failure(node, home, lane.to, upstream.blocked.is_some()),
                // No timeout would end the wait for a member that hangs.
                Target::Replica | Target::Primary if upstream.blocked.is_some() => {
                    replica_failure(node, lane.to, reachable.as_deref())
                }
                _ => None,
            };
            let gone = if upstream.is_in_former_cluster(node) { left(lane, node) } else { gone };
            if let Some(reason) = gone {
                self.relay_to(key, Some(LaneFailure::Gone(reason.into())));
            } else if is_due || upstream.is_cancel_overdue(now_ms) {
                self.relay_to(key, Some(LaneFailure::TimedOut));
            } else if upstream.handoff.is_busy() || upstream.zone_sync.is_busy() {
                // The region may have a new leader to ask, or the zone other replicas.
                self.relay_to(key, None);
            }
        }
    }

    /// Closes the streams of a client that has stopped forwarding.
    pub(in crate::event_loop) fn close_idle_lanes(&mut self, key: usize, now_ms: u64) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let Some(upstream) = &connection.upstream else { return };
        let idle = now_ms.saturating_sub(upstream.used_ms) > IDLE_MS_MAX;
        if idle && upstream.expected.is_empty() && !connection.session.needs_leader() {
            connection.upstream = None;
        }
    }
}

/// Why a lane to a proxy's former cluster is given up. That cluster alone can tell what has run.
fn left(lane: &Lane, node: &Node) -> Option<&'static str> {
    let due_ms = node.proxy.former_until_ms.load(Relaxed);
    let is_due = lane.written == 0 || node.replica.control_plane.lease.now_ms() >= due_ms;
    (is_due && lane.target != Target::Rerouted)
        .then_some("the proxy has moved to another cluster or region")
}

/// Why the replies of `to`, which was the leader of a home, are no longer expected.
fn home_failure(node: &Node, home: RegionId, to: NodeId, is_blocked: bool) -> Option<&'static str> {
    if is_blocked && is_leaving(node) {
        // The region is about to stop merging, so no reply could be released.
        return Some("this region is leaving the cluster");
    }
    match node.replica.home_table()?.reachable_leader(home) {
        Some(leader) => (leader != to).then_some(LEADER_CHANGED),
        None => Some("the replication link to its region is down"),
    }
}

/// Why the replies of the replica `to` are no longer expected, given the `reachable` ones.
fn replica_failure(
    node: &Node,
    to: NodeId,
    reachable: Option<&[Arc<Endpoint>]>,
) -> Option<&'static str> {
    let is_down = to != node.id && reachable?.iter().all(|endpoint| endpoint.node != to);
    is_down.then_some("its replication link is down")
}

fn is_leaving(node: &Node) -> bool {
    node.topology().merges()
        && matches!(
            node.replica.members().participation(),
            Participation::Leaving | Participation::Removed
        )
}

/// Whether a lane's replies still arrive when its target is not this node's leader.
fn outlasts_leader(lane: &Lane, node: &Node) -> bool {
    match lane.target {
        Target::Leader => false,
        // A proxy also leaves a working node, for a better one.
        Target::Coordinator => lane.written > 0 && node.is_member_working(lane.to),
        _ => true,
    }
}

/// The leader that this node knows of.
pub(super) fn known_leader(node: &Node) -> Option<NodeId> {
    let replication = &node.replica.replication;
    match replication.is_leading() {
        true => Some(replication.identity().node),
        false => replication.leader().and_then(|leader| leader.node),
    }
}
