//! Which further failures the cluster would survive now. Nodes that are already down count as
//! failed.

use serde::Serialize;
use trefoil_clock::SortedSet;
use trefoil_replica::health::Cause;
use trefoil_replication::single_leader::Acks;

use super::group::SILENT_MS;
use super::{Group, Health, Keyspace, Member, Node, Status};
use crate::report::PlacedShard;

/// The worst outcome of one kind of failure.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Tolerance {
    /// `any node`, `any 2 nodes`, `zone NAME`, or `region NAME` for a home.
    pub failure: String,
    /// Whether all keys would stay readable and writable without an operator.
    pub available: bool,
    /// Whether every acknowledged write would survive the loss of those disks.
    pub lossless: bool,
    /// Why the service would stop.
    pub reason: Option<String>,
}

/// The effect of losing some nodes.
#[derive(Default)]
pub struct Outcome {
    /// Why the service would stop.
    pub outage: Option<String>,
    /// Whether their disks may have the only copies of acknowledged writes.
    pub may_lose: bool,
}

impl Outcome {
    /// Stops looking once both parts are as bad as they can be.
    fn worst(outcomes: impl Iterator<Item = Outcome>) -> Outcome {
        let mut worst = Outcome::default();
        for Outcome { outage, may_lose } in outcomes {
            worst =
                Outcome { outage: worst.outage.or(outage), may_lose: worst.may_lose || may_lose };
            if worst.outage.is_some() && worst.may_lose {
                break;
            }
        }
        worst
    }
}

/// The ids of the nodes that are down or fail.
type Down<'a> = SortedSet<&'a str>;

/// The size of the read and write quorums, in leaderless mode.
pub(super) type Quorums = Option<(usize, usize)>;

pub(super) fn tolerance(status: &Status, groups: &[Group], quorums: Quorums) -> Vec<Tolerance> {
    let members: Vec<&Member> = groups.iter().flat_map(|group| &group.members).collect();
    let is_replica =
        |node: &Node| members.iter().any(|it| it.node == node.node && it.kind == "read-replica");
    let (up, down): (Vec<&Node>, Vec<&Node>) =
        status.nodes.iter().filter(|node| !is_replica(node)).partition(|node| node.is_reachable());
    let is_known = match status.mode.as_str() {
        "leaderless" => quorums.is_some(),
        "multi-leader" => true,
        _ => status.local.managed,
    };
    if !is_known || up.len() + down.len() < 2 {
        return Vec::new();
    }
    let without = |down: &Down<'_>| match quorums {
        Some(quorums) => of_quorums(status, down, quorums),
        None => Outcome::worst(groups.iter().map(|group| of_group(status, group, &members, down))),
    };
    let idle = Vec::from_iter(members.iter().filter(|it| is_idle(it)).map(|it| it.node.as_str()));
    let after = |failed: &[&Node]| {
        let mut down: Down<'_> = down.iter().chain(failed).map(|node| node.node.as_str()).collect();
        let mut outcome = without(&down);
        if outcome.outage.is_none() && !idle.is_empty() {
            down.extend(&idle);
            outcome.outage = without(&down).outage;
        }
        outcome
    };
    let mut rows =
        vec![("any node".to_owned(), Outcome::worst(up.iter().map(|node| after(&[node]))))];
    if up.len() > 2 {
        let pairs = (0..up.len()).flat_map(|one| (0..one).map(move |other| (one, other)));
        rows.push((
            "any 2 nodes".into(),
            Outcome::worst(pairs.map(|(a, b)| after(&[up[a], up[b]]))),
        ));
    }
    let zones: SortedSet<(String, String)> = up.iter().map(|node| zone(status, node)).collect();
    for place @ (region, name) in zones.iter().filter(|(_, name)| !name.is_empty()) {
        let failed = Vec::from_iter(up.iter().copied().filter(|node| zone(status, node) == *place));
        let separator = if region.is_empty() { "" } else { "/" };
        rows.push((format!("zone {region}{separator}{name}"), after(&failed)));
    }
    let stopped =
        (status.health == Health::Down).then(|| "some keys are unavailable already".to_owned());
    let row = |(failure, Outcome { outage, may_lose })| {
        let reason = outage.or_else(|| stopped.clone());
        Tolerance { failure, available: reason.is_none(), lossless: !may_lose, reason }
    };
    rows.into_iter().map(row).collect()
}

/// Whether a member answers but is cut off or cannot log. It keeps its data, and is no help to the
/// others.
fn is_idle(member: &Member) -> bool {
    let causes = [Cause::NoQuorum, Cause::LogFailed, Cause::DiskStalled, Cause::LostData];
    member.trouble.is_none()
        && (member.lag.as_ref().is_some_and(|lag| !lag.is_attached())
            || member.gossip.as_deref() == Some("down")
            || member.silent_ms >= Some(SILENT_MS)
            || causes.iter().any(|cause| member.problem(cause.name()).is_some()))
}

/// A node's region and zone. A leaderless node has its zone in its name.
fn zone(status: &Status, node: &Node) -> (String, String) {
    match status.mode.as_str() {
        "leaderless" => (String::new(), node.name.split_once('/').map_or("", |it| it.0).into()),
        _ => (node.region.clone(), node.zone.clone()),
    }
}

impl Status {
    /// The effect on a leaderless cluster's quorums, as the node that was asked counts them, if the
    /// nodes with these ids were down. Under local quorums, only the zone of the first one counts.
    #[must_use]
    pub fn quorums_without(&self, nodes: &[&str]) -> Outcome {
        let Some(promise) = &self.local.promise else { return Outcome::default() };
        let mut down: Down<'_> = nodes.iter().copied().collect();
        let sizes = (promise.r as usize, promise.w as usize);
        let may_lose = of_quorums(self, &down, sizes).may_lose;
        let first = self.nodes.iter().find(|it| nodes.first() == Some(&it.node.as_str()));
        if let Some(first) = first.filter(|_| self.has_local_quorums) {
            let far = self.nodes.iter().filter(|it| zone(self, it) != zone(self, first));
            down.extend(far.map(|it| it.node.as_str()));
        }
        Outcome { may_lose, ..of_quorums(self, &down, sizes) }
    }
}

fn of_quorums(status: &Status, down: &Down<'_>, (r, w): (usize, usize)) -> Outcome {
    let shortage = |nodes: &[&Node], kind: &str| {
        let (left, needed) = (nodes.len() - count_down(nodes, down), r.max(w));
        (left < needed)
            .then(|| format!("some keys have {left} of the {needed} {kind} that r and w need"))
    };
    let Some(placement) = &status.placement else {
        let all = Vec::from_iter(&status.nodes);
        return Outcome {
            outage: shortage(&all, "replicas"),
            may_lose: count_down(&all, down) >= w,
        };
    };
    let serves = |node: &Node, shard: &PlacedShard| shard.serving.contains(&node.name);
    let has_data = |node: &&Node| placement.shards.iter().any(|shard| serves(node, shard));
    let members = Vec::from_iter(status.nodes.iter().filter(has_data));
    let of_shard = |shard: &PlacedShard| {
        let (replicas, mut stand_ins): (Vec<&Node>, Vec<&Node>) =
            members.iter().partition(|node| serves(node, shard));
        stand_ins.retain(|node| may_hold_hints(status, node, shard));
        let failed = count_down(&replicas, down);
        let outage = if !status.is_sloppy || status.has_local_quorums {
            shortage(&replicas, "replicas")
        } else if failed == replicas.len() {
            Some("some keys have no replica".to_owned())
        } else {
            shortage(&members, "replicas or stand-ins")
        };
        // A replica runs each write, and stand-ins may have the only other copies.
        Outcome { outage, may_lose: failed > 0 && failed + count_down(&stand_ins, down) >= w }
    };
    Outcome::worst(placement.shards.iter().map(of_shard))
}

fn count_down(nodes: &[&Node], down: &Down<'_>) -> usize {
    nodes.iter().filter(|node| down.contains(node.node.as_str())).count()
}

/// Whether a node that is no replica of `shard` may have stood in for one. An unreachable node
/// cannot report its hints.
fn may_hold_hints(status: &Status, node: &Node, shard: &PlacedShard) -> bool {
    status.hints.iter().any(|it| it.node == node.name && it.held.contains(&shard.shard))
        || status.is_sloppy && !node.is_reachable()
}

fn of_group(status: &Status, group: &Group, members: &[&Member], down: &Down<'_>) -> Outcome {
    let shard = status.sharding.as_ref().zip(group.shard).and_then(|(map, id)| map.shard(id));
    if shard.is_some_and(|shard| shard.slot_count == 0) {
        return Outcome::default();
    }
    let is_up = |member: &&Member| !down.contains(member.node.as_str());
    let is_electable = |member: &&Member| member.electable || member.leads;
    let (up, missing): (Vec<&Member>, Vec<&Member>) =
        group.members.iter().filter(is_electable).partition(is_up);
    let keyspace = group.keyspaces.first().cloned().unwrap_or_default();
    let zones: Vec<_> = missing.iter().map(|it| (&it.region, &it.zone)).collect();
    let rule = Acks::parse(&keyspace.rule).unwrap_or(Acks::Async);
    let is_complete = rule.survives_without(up.len() + missing.len(), &zones);
    let keeps_leader = up.iter().any(|member| member.leads);
    let voters = &group.control.voters;
    let votes =
        members.iter().copied().filter(is_up).filter(|it| voters.contains(&it.node)).count();
    // A node in another region cannot be elected, and may be ahead of those that can.
    let region = group.members.iter().find(|it| it.leads).map(|it| &it.region);
    let is_foreign = |it: &&&Member| {
        group.control.leader_zones.is_empty() && region.is_some_and(|own| *own != it.region)
    };
    let passed_over: Vec<_> =
        (up.iter().filter(is_foreign).chain(&missing)).map(|it| (&it.region, &it.zone)).collect();
    let may_be_behind = is_complete
        && rule != Acks::Async
        && !rule.survives_without(up.len() + missing.len(), &passed_over);
    let obstacle = match group.managed {
        true if 2 * votes <= voters.len() => Some("no majority of the voters"),
        _ if keeps_leader => None,
        true => obstacle_to_election(&keyspace, &up, missing.len(), is_complete)
            .or(may_be_behind.then_some("a node in another region may have the newest writes")),
        false => Some("no node can take over"),
    };
    let outage =
        obstacle.or_else(|| (!can_commit(&keyspace, &up)).then_some("too few followers for acks"));
    let separator = if group.name.is_empty() { "" } else { ": " };
    let holders = missing.iter().filter(|member| !is_overtaken(member, &up));
    let holders: Vec<_> = holders.map(|it| (&it.region, &it.zone)).collect();
    Outcome {
        outage: outage.map(|text| format!("{}{separator}{text}", group.name)),
        may_lose: !keeps_leader && !rule.survives_without(up.len() + missing.len(), &holders),
    }
}

/// Whether a follower acknowledges nothing any more, and one that is `up` has all that it did.
fn is_overtaken(member: &Member, up: &[&Member]) -> bool {
    let Some(stopped) = member.lag.as_ref().filter(|it| it.state != "streaming") else {
        return false;
    };
    // A follower without a position has acknowledged nothing to this leader.
    let lacking = |records: Option<u64>| records.unwrap_or(u64::MAX);
    let mut others = up.iter().filter_map(|it| it.lag.as_ref());
    member.trouble.is_some()
        && others
            .any(|it| it.state == "streaming" && lacking(it.records) <= lacking(stopped.records))
}

/// `missing` counts the electable nodes that are not `up`, including the leader.
fn obstacle_to_election(
    keyspace: &Keyspace,
    up: &[&Member],
    missing: usize,
    is_complete: bool,
) -> Option<&'static str> {
    let (reported, followers) = (up.len(), (up.len() + missing).saturating_sub(1));
    let needed = if keyspace.max_loss.is_some() { followers } else { followers.div_ceil(2) };
    let accepts_loss = keyspace.rule == "async" && reported >= needed.max(1);
    if keyspace.failover.as_deref() == Some("manual") {
        Some("failover is manual")
    } else if !is_complete && !accepts_loss {
        Some("too few electable nodes for an election")
    } else {
        (!up.iter().any(|member| member.may_lead)).then_some("no remaining node may lead")
    }
}

/// Whether a leader among `up` could acknowledge writes.
fn can_commit(keyspace: &Keyspace, up: &[&Member]) -> bool {
    let acks = Acks::parse(&keyspace.acks).unwrap_or(Acks::Async);
    let is_spread = up.iter().any(|it| (&it.region, &it.zone) != (&up[0].region, &up[0].zone));
    keyspace.on_lost_acks == "degrade"
        || acks.needed(up.len().saturating_sub(1)).is_some()
            && (acks != Acks::CrossZone || is_spread)
}
