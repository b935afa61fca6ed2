//! REPLICATION STATUS: one node's part of the cluster status.
//!
//! `trefoil status` requests it on client ports, and the HTTP endpoints on peer ports. Later
//! releases may add fields.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};

use trefoil_clock::{EpochEntry, FeatureLevel, RegionId, ShardId, Shards};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::feature_level::{Holdout, Member};
use trefoil_commands::{Command, Spec};
use trefoil_config::Uniformity;
use trefoil_log::list_diverged;
use trefoil_node::node::{CrossSlotSample, Node};
use trefoil_node::worker::{Flow, NodeHandler};
use trefoil_replica::ClientPorts;
use trefoil_replica::feed::change_slots::SlotStatus;
use trefoil_replica::health::capacity::Usage;
use trefoil_replica::health::problems::problems;
use trefoil_replica::health::readiness::readiness;
use trefoil_replica::health::{Detail, Problem};
use trefoil_replica::merging::state::Merging;
use trefoil_replica::single_leader::diverged;
use trefoil_status::NodeStatus;
use trefoil_status::load::Load;
use trefoil_wire::address::join;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use super::diverged::of_receipt;
use super::guarantees::Guarantees;
use super::{ABOUT, clock, homes, lag, promise, scrub};
use crate::families::fields::{Fields, write_decoded};
use crate::families::merging::{conflict, hints, member};
use crate::families::{cluster, info, keyspace};
use crate::topology::client_ports;

/// The most failovers, receipts and conflicts in a report.
const HISTORY_MAX: usize = 20;
/// The most bytes of a slot's pattern or stream key in a report.
const NAME_LEN_MAX: usize = 200;

pub(super) const STATUS: Command<NodeHandler> = Command::new(
    Spec {
        name: "status",
        arity: 2,
        flags: super::REVEALS,
        summary: "Returns this node's part of the cluster status.",
        complexity: "O(N) in the number of members and clients",
        ..ABOUT
    },
    |call| {
        let node = &call.worker.node;
        let for_client = |view| node.replica.view_for_client(view, call.session.record.local);
        let view = node.replica.control_plane.view().map(for_client);
        let fields = describe(node, view.as_deref(), client_ports(call), call.worker.now_ms());
        let mut report = fields.into_decoded();
        call.session.login.reader().filter_report(&mut report);
        write_decoded(&mut call.reply(), &report);
        Ok(Flow::Continue)
    },
);

/// The unfiltered RESP3 reply of REPLICATION STATUS, for nodes. It can be called on any thread.
#[must_use]
pub fn status_report(node: &Node, now_ms: u64) -> Vec<u8> {
    let mut out = ReplyBuf::new();
    let ports = node.replica.client_ports(None);
    let fields = describe(node, node.replica.control_plane.view().as_deref(), ports, now_ms);
    fields.write(&mut Reply::new(&mut out, Protocol::Resp3));
    out.into_bytes()
}

fn describe(
    node: &Node,
    view: Option<&ControlView>,
    ports: ClientPorts<'_>,
    now_ms: u64,
) -> Fields {
    let mut fields = Fields::default();
    let settings = &node.replica.settings.replication;
    let status = NodeStatus::of(&node.replica, now_ms);
    let guarantees = Guarantees::by_default(node, &status);
    let text = |it: &RwLock<Vec<u8>>| it.read().unwrap_or_else(PoisonError::into_inner).clone();
    fields.text("region", text(&settings.region));
    fields.text("zone", text(&settings.zone));
    fields.text("http", http_address(node, view).unwrap_or_default());
    fields.text(
        "not-ready",
        readiness(&node.replica).err().map(|it| it.to_string()).unwrap_or_default(),
    );
    fields.flag(
        "requires-login",
        node.requires_auth() || node.replica.settings.requires_certificates(),
    );
    fields.maps("problems", problems(&node.replica, now_ms).iter().map(problem).collect());
    fields.map("capacity", Some(capacity(node)));
    fields.map("load", node.latest_load(now_ms).as_ref().map(load));
    fields.text("drain", node.replica.vitals.drain().map_or("", |drain| drain.name()));
    fields.flag("removal-notice", node.replica.vitals.has_removal_notice());
    fields.flag("awaits-vote", view.is_some_and(|view| view.awaits_vote));
    fields.number("max-lag-ms", settings.lag_limits().millis);
    fields.map("view", view.map(|view| cluster::view::describe(node, view)));
    fields.map("table", member::describe(node, ports));
    // A cache guarantees nothing, and has no data directory.
    let is_persistent = node.replica.settings.memcache.persistence.load(Relaxed);
    fields.map("promise", is_persistent.then(|| promise::describe(guarantees, now_ms)));
    fields.map("scrub", is_persistent.then(|| scrub::describe(node, now_ms)));
    fields.map("clock", Some(clock::describe(node, now_ms)));
    fields.maps("lag", lag::rows(node, ports, now_ms));
    fields.map("keyspace", Some(keyspace::describe(node)));
    fields.text("info", info::status_sections(node, ports, now_ms));
    fields.maps("failovers", failovers(node, now_ms));
    fields.maps("changes-slots", node.change_slot_statuses().iter().map(changes_slot).collect());
    fields.map("changes-hold", Some(changes_hold(node)));
    fields.maps("parameters", parameters(node, &status));
    fields.maps("cross-slot", cross_slot(node, now_ms));
    let holdouts = node.replica.feature_level.holdouts(FeatureLevel::CURRENT);
    fields.maps("upgrade-waits-for", holdouts.iter().map(holdout).collect());
    if status.merging.is_some() {
        add_merging(node, ports, now_ms, &mut fields);
        homes::describe(guarantees, now_ms, &mut fields);
    }
    if is_persistent {
        add_diverged(node, &mut fields);
    }
    fields
}

fn add_merging(node: &Node, ports: ClientPorts<'_>, now_ms: u64, fields: &mut Fields) {
    let merging = &node.replica.merging;
    let groups = merging.map().others().map(|other| group(merging, ports, other));
    fields.optional("majority-lag-ms", merging.majority_lag_ms(now_ms));
    fields.maps("groups", groups.collect());
    fields.number("primary-shards", merging.led_partitions().len() as u64);
    fields.text("delaying-slot", node.replica.delaying_slot().unwrap_or_default());
    fields.map("placement", placement(merging));
    fields.maps("hints", hints::rows(node));
    fields.maps("conflicts", conflict::recent(node, HISTORY_MAX));
    fields.maps("duplicates", conflict::duplicates(node, now_ms));
}

fn add_diverged(node: &Node, fields: &mut Fields) {
    let Ok(disk) = diverged::disk(&node.replica.settings) else { return };
    let mut receipts = diverged::receipts(&disk).unwrap_or_default();
    let archives = list_diverged(&disk).unwrap_or_default();
    let lossless = archives.iter().filter(|archive| {
        receipts.iter().any(|it| it.is_lossless && it.id == diverged::id(&archive.name))
    });
    fields.number("diverged-lossless", lossless.count() as u64);
    receipts.sort_by_key(|receipt| std::cmp::Reverse(receipt.cut_at_ms));
    fields.maps("receipts", receipts.into_iter().take(HISTORY_MAX).map(of_receipt).collect());
    fields.number("diverged", archives.len() as u64);
}

/// The parameters that this node should have in common with others.
fn parameters(node: &Node, status: &NodeStatus) -> Vec<Fields> {
    let applies = |uniformity| match uniformity {
        _ if status.topology.is_witness() => false,
        Uniformity::Quorum => status.merging.is_some(),
        Uniformity::Cluster => true,
        Uniformity::Region => !status.topology.is_read_replica(),
    };
    let settings = &node.replica.settings;
    let rows = trefoil_config::uniform().filter(|(_, uniformity)| applies(*uniformity));
    rows.map(|(parameter, uniformity)| {
        let mut fields = Fields::default();
        fields.text("name", parameter.name);
        let value = match parameter.name {
            // Derived values differ with the data, and setting one of them would turn eviction on.
            "maxmemory" if settings.limits.is_derived() => "derived".into(),
            _ => parameter.text(settings),
        };
        fields.text("value", value);
        fields.flag("per-region", uniformity == Uniformity::Region);
        fields.flag("critical", uniformity == Uniformity::Quorum);
        fields
    })
    .collect()
}

/// The cross-slot calls of each command that has had any.
fn cross_slot(node: &Node, now_ms: u64) -> Vec<Fields> {
    let row = |sample: &CrossSlotSample| {
        let mut fields = Fields::default();
        fields.text("command", sample.command);
        fields.number("calls", sample.calls);
        fields.number("age-ms", now_ms.saturating_sub(sample.last_ms));
        let keys = sample.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned());
        fields.list("keys", keys.collect());
        fields
    };
    node.cross_slot.samples().iter().map(row).collect()
}

fn capacity(node: &Node) -> Fields {
    let describe = |usage: Usage| {
        let mut fields = Fields::default();
        fields.number("used", usage.used);
        fields.optional("limit", usage.limit);
        fields.optional("left-ms", usage.left_ms());
        fields.flag("evicts", usage.evicts);
        fields
    };
    let mut fields = Fields::default();
    fields.map("memory", Some(describe(Usage::of_memory(&node.replica))));
    fields.map("disk", Usage::of_disk(&node.replica).map(describe));
    fields
}

fn load(load: &Load) -> Fields {
    let mut fields = Fields::default();
    fields.number("at-ms", load.at_ms);
    for (name, value) in load.known() {
        fields.text(name, value.to_string());
    }
    fields
}

fn problem(problem: &Problem) -> Fields {
    let mut fields = Fields::default();
    fields.text("cause", problem.cause.name());
    fields.text("severity", problem.cause.severity().name());
    fields.text("text", &*problem.text);
    fields.text("advice", problem.advice());
    match &problem.detail {
        Some(Detail::LinkError(error)) => fields.text("link-error", error.as_str()),
        Some(Detail::DiskUsage(usage)) => fields.text("disk-usage", usage.as_str()),
        Some(Detail::AdvisedTimeoutMs(ms)) => fields.number("advised-timeout-ms", *ms),
        Some(Detail::Metadata) | None => {}
    }
    fields
}

fn changes_hold(node: &Node) -> Fields {
    let (mut fields, held) = (Fields::default(), node.replica.all_slot_positions());
    fields.number("as-of", held.as_of.0);
    fields.list("positions", held.positions.iter().map(|lsn| lsn.0.to_string()).collect());
    fields
}

fn changes_slot(status: &SlotStatus) -> Fields {
    let abridged = |text: &[u8]| match text.len() > NAME_LEN_MAX {
        true => [&text[..NAME_LEN_MAX], b"..."].concat(),
        false => text.to_vec(),
    };
    let (mut fields, slot) = (Fields::default(), &status.slot);
    fields.text("name", slot.name.as_str());
    fields.text("match", abridged(slot.pattern.as_deref().unwrap_or(b"*")));
    fields.text("into", slot.into.as_ref().map(|it| abridged(&it.key)).unwrap_or_default());
    fields.text("state", status.state.name());
    fields.number("lag-bytes", status.lag_bytes);
    fields.number("lag-ms", status.lag_ms);
    fields.text("error", status.error.as_deref().unwrap_or_default());
    fields
}

/// A member that keeps the feature level from rising.
fn holdout(holdout: &Holdout) -> Fields {
    let mut fields = Fields::default();
    match &holdout.member {
        Member::Node(node) => fields.text("node", node.to_string()),
        Member::Region(name) => fields.text("name", name.as_str()),
    }
    fields.text("address", holdout.address.as_str());
    fields.text("reason", holdout.reason());
    fields
}

/// The HTTP listener's address for other hosts. `None` if only the client port is open to them.
fn http_address(node: &Node, view: Option<&ControlView>) -> Option<String> {
    let bound: SocketAddr = *node.http.get()?;
    let own = view.and_then(|view| view.state.members.get(&view.own));
    let host = own.map_or("127.0.0.1", |own| own.addresses.client_host.as_str());
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match bound.ip() {
        ip if ip.is_unspecified() => Some(join(host, bound.port())),
        ip if ip.is_loopback() && !is_local => None,
        _ => Some(bound.to_string()),
    }
}

/// The epochs whose leader differs from the previous one, newest first.
fn failovers(node: &Node, now_ms: u64) -> Vec<Fields> {
    let row = |before: &EpochEntry, entry: &EpochEntry| {
        let mut fields = Fields::default();
        fields.number("epoch", entry.epoch.0);
        fields.text("from", before.leader.to_string());
        fields.text("to", entry.leader.to_string());
        fields.number("first-lsn", entry.first_lsn.0);
        let age_ms = node.replica.control_plane.epoch_age_ms(entry.epoch);
        fields.optional("at-ms", age_ms.map(|age_ms| now_ms.saturating_sub(age_ms)));
        fields
    };
    let epochs = node.replica.replication.epochs();
    let changes = epochs.entries().windows(2).rev().filter(|it| it[0].leader != it[1].leader);
    changes.take(HISTORY_MAX).map(|pair| row(&pair[0], &pair[1])).collect()
}

/// Another region or leaderless node: its peer addresses, and the node last linked to.
fn group(merging: &Merging, ports: ClientPorts<'_>, other: RegionId) -> Fields {
    let (mut fields, map) = (Fields::default(), merging.map());
    fields.text("name", map.name(other));
    fields.list("peers", map.nodes(other).iter().map(|(host, port)| join(host, *port)).collect());
    if let Some(endpoint) = merging.endpoint(other) {
        fields.text("node", endpoint.node.to_string());
        fields.text("address", join(&endpoint.host, ports.port(endpoint.node, endpoint.port)));
    }
    fields
}

/// The assigned and the actual replicas of each shard. `None` unless the data is sharded.
fn placement(merging: &Merging) -> Option<Fields> {
    let (mut fields, map) = (Fields::default(), merging.map());
    fields.number("n", map.copies()? as u64);
    let members: Vec<RegionId> = map.all().filter(|member| !map.is_gone(*member)).collect();
    let row = |shard: ShardId| {
        let names = |shards: &dyn Fn(RegionId) -> Shards| {
            let members = members.iter().filter(|member| shards(**member).has(shard));
            members.map(|member| map.name(*member).to_owned()).collect()
        };
        let mut fields = Fields::default();
        fields.number("shard", shard.0.into());
        fields.list("assigned", names(&|member| map.shards_of(member)));
        fields.list("serving", names(&|member| merging.served_by(member)));
        fields
    };
    fields.maps("shards", Shards::DATA.iter().map(row).collect());
    Some(fields)
}

#[cfg(test)]
mod tests {
    use trefoil_replica::single_leader::replication::testing::row;
    use trefoil_replica::single_leader::replication::{FollowerRow, FollowerState};
    use trefoil_status::report::Report;
    use trefoil_wire::resp::client::decode;

    use super::*;

    #[test]
    fn a_report_decodes_to_the_status_that_was_sampled() {
        let test = crate::test_node(1);
        let node = &test.node;
        node.replica.replication.set_followers(vec![
            FollowerRow { lag_records: 3, lag_bytes: 90, is_lagging: true, ..row(1) },
            FollowerRow { state: FollowerState::Snapshot { sent: 5, bytes: 50 }, ..row(2) },
            FollowerRow { state: FollowerState::Lost, lag_ms: None, silent_ms: u64::MAX, ..row(3) },
        ]);
        let (reply, _) = decode(&status_report(node, 1)).expect("RESP").expect("complete");
        assert_eq!(Report::decode(&reply).status, Some(NodeStatus::of(&node.replica, 1)));
    }
}
