//! REPLICATION REPAIR: the steps with which `trefoil repair` compares and fixes replicas.
//!
//! A step on one key acts on this node alone and keeps no state. No step is forwarded or waits for
//! a quorum.

use std::sync::Arc;

use trefoil_commands::{Command, CommandError, Flags, Spec, parse_u64};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::ClientPorts;
use trefoil_replica::merging::state::{Merging, PassReport, PeerReport};
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::Txn;
use trefoil_wire::refusal::Refusal;

use super::verify::reply_when_compared;
use super::{ABOUT, followers};
use crate::families::fields::Fields;
use crate::topology::client_ports;

pub(super) const REPAIR: Command<NodeHandler> = Command::new(
    Spec {
        name: "repair",
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::STALE)
            .with(Flags::NO_MULTI)
            .with(Flags::LOADING),
        arity: -3,
        summary: "Runs one step of `trefoil repair` on this node.",
        complexity: "O(N) in the size of the stripes or the key, or of all data for FOLLOWERS",
        ..ABOUT
    },
    repair,
);

const SINGLE_LEADER: &str = "ERR this step of a repair needs multi-leader or leaderless mode. To \
    compare followers, use REPLICATION VERIFY, or `trefoil repair` of this node's release";

const UNKNOWN_STEP: &str =
    "ERR unknown step of a repair, or wrong arguments. Use `trefoil repair` of this node's release";

fn repair(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    let verb = call.args.get(2).to_ascii_uppercase();
    let merging = match (&verb[..], call.args.len()) {
        (b"NODE", 3) => return Ok(followers::describe(call)),
        (b"FOLLOWERS", 3) => {
            return reply_when_compared(call, |node, it| followers::rows(node, &mut it.followers));
        }
        (b"RESYNC", 4) => return followers::resync(call),
        _ if node.topology().merges() => &node.replica.merging,
        _ => return Err(CommandError::Other(SINGLE_LEADER)),
    };
    if (&verb[..], call.args.len()) == (b"MEMBERS", 3) {
        members(&node, merging, client_ports(call)).write(&mut call.reply());
        return Ok(Flow::Continue);
    }
    if !node.replica.replication.is_leading() || call.worker.executor.is_following() {
        return Err(Refusal::RunOnRegionLeader.with(&[&"REPAIR"]).into());
    }
    if !call.worker.executor.may_touch_data() {
        return Ok(Flow::Retry);
    }
    match (&verb[..], call.args.len()) {
        (b"COMPARE", 5) => return compare(call),
        (b"SAMPLE" | b"READ", 5) => sample(call, merging, &verb)?,
        (b"WRITE", 7) => write(call, merging)?,
        _ => return Err(CommandError::Other(UNKNOWN_STEP)),
    }
    Ok(Flow::Continue)
}

fn members(node: &Node, merging: &Merging, ports: ClientPorts<'_>) -> Fields {
    let map = merging.map();
    let peer = |member| {
        let mut fields = Fields::default();
        fields.text("name", map.name(member));
        if let Some(endpoint) = merging.endpoint(member) {
            fields.text("host", endpoint.host.as_str());
            fields.number("port", ports.port(endpoint.node, endpoint.port).into());
        }
        fields
    };
    let mut fields = Fields::default();
    fields.text("name", map.name(map.own()));
    fields.flag("leading", node.replica.replication.is_leading());
    if let Some(leader) = ports.leader() {
        fields.text("host", leader.host.as_str());
        fields.number("port", leader.port.into());
    }
    fields.optional("n", map.copies().map(|copies| copies as u64));
    fields.number("stripes", STRIPES as u64);
    fields.maps("peers", map.others().map(peer).collect());
    fields
}

/// Parses a numeric argument that must be below `limit`.
fn index(call: &NodeCall<'_>, at: usize, limit: usize) -> Result<usize, CommandError> {
    let number = parse_u64(call.args.get(at)).ok_or(CommandError::NotInteger)?;
    usize::try_from(number).ok().filter(|number| *number < limit).ok_or(CommandError::OutOfRange)
}

fn serves(node: &Node, merging: &Merging, stripe: usize) -> bool {
    merging.shards().has(node.replica.keyspace.shard_of(stripe))
}

/// COMPARE first end: runs a pass over the first of these stripes, and replies with a single row.
fn compare(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let end = index(call, 4, STRIPES + 1)?;
    let stripes = index(call, 3, end)? as u16..end as u16;
    reply_when_compared(call, |node, requests| {
        let request = || node.replica.merging.request_pass(&node.replica, stripes, true);
        let report = requests.members.get_or_insert_with(request).take_report();
        Ok(report.map(|report| vec![describe_pass(node, report)]))
    })
}

fn describe_pass(node: &Node, report: PassReport) -> Fields {
    let keyspace = &node.replica.keyspace;
    let merging = &node.replica.merging;
    let copies = |stripe: u16| {
        let shard = keyspace.shard_of(stripe.into());
        let is_compared = |peer: &&PeerReport| peer.shards.has(shard) && stripe < peer.next;
        let peers = report.peers.values().filter(is_compared).count() as u8;
        if serves(node, merging, stripe.into()) { 1 + peers } else { 0 }
    };
    let is_busy = report.peers.iter().any(|(id, peer)| {
        !peer.shards.is_empty() && peer.next < report.stripes.end && merging.link(*id).is_up
    });
    let mut fields = Fields::default();
    // One byte for each stripe that the pass covers: the number of replicas that it has compared.
    fields.text("copies", report.stripes.clone().map(copies).collect::<Vec<u8>>());
    fields.flag("busy", is_busy);
    let mut keys = Vec::new();
    for (stripe, findings) in report.findings {
        for (peer, finding) in findings {
            let mut row = Fields::default();
            row.number("stripe", stripe.into());
            row.number("db", keyspace.db_of(finding.key.0).into());
            row.text("key", finding.key.1);
            row.text("peer", merging.map().name(peer));
            if let Some([token, peer_token]) = finding.tokens {
                row.text("token", token);
                row.text("peer-token", peer_token);
            }
            keys.push(row);
        }
    }
    fields.maps("keys", keys);
    fields
}

/// Replies with nil if this node is not the key's replica. READ has the value in place of its hash.
fn sample(call: &mut NodeCall<'_>, merging: &Merging, verb: &[u8]) -> Result<(), CommandError> {
    let node = Arc::clone(&call.worker.node);
    let (db, key) =
        (index(call, 3, TABLES.into())? as u8, node.replica.keyspace.key(call.args.get(4)));
    let mut reader = call.worker.executor.reader().expect("the caller is inside the gate");
    let mut sample = reader.key(db, &key).sample(&key);
    if !serves(&node, merging, key.stripe()) {
        call.reply().null();
        return Ok(());
    }
    let mut fields = Fields::default();
    fields.text("token", sample.token.as_str());
    if verb == b"READ" {
        fields.text("payload", sample.payload(key.bytes()));
    } else {
        fields.optional("digest", sample.digest());
    }
    fields.write(&mut call.reply());
    Ok(())
}

/// Replies with 1 if the key was replaced, and with 0 if the caller must sample it again.
fn write(call: &mut NodeCall<'_>, merging: &Merging) -> Result<(), CommandError> {
    let node = Arc::clone(&call.worker.node);
    let (db, key) =
        (index(call, 3, TABLES.into())? as u8, node.replica.keyspace.key(call.args.get(4)));
    let permit = call
        .admit_write()
        .map_err(|_| CommandError::Other("ERR the log cannot be written; nothing was repaired"))?;
    let has_lease = node.replica.control_plane.lease.expired_for_ms().is_none();
    let Some(permit) = permit.filter(|_| has_lease && serves(&node, merging, key.stripe())) else {
        call.reply().integer(0);
        return Ok(());
    };
    let (token, payload) = (call.args.get(5), call.args.get(6));
    let repaired = call.write(permit, |keyspace, writer| {
        Txn::single(keyspace, writer, db, &key).repair(&key, token, payload)
    });
    let is_replaced = repaired.map_err(|error| {
        CommandError::Detailed(format!("ERR invalid repair payload ({error}); nothing was changed"))
    })?;
    call.reply().integer(is_replaced.into());
    Ok(())
}
