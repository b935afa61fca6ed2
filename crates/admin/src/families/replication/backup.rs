//! REPLICATION BACKUP: the protocol with which `trefoil backup create` reads a node's data.

use std::sync::Arc;

use trefoil_clock::{Epoch, EpochEntry, Hlc, Lsn, Position};
use trefoil_cluster::sharding::Holdings;
use trefoil_commands::{Command, CommandError, Flags, Spec, parse_u64};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::export::fingerprint;
use trefoil_replica::export::lost_record::LostRecord;
use trefoil_replica::export::source::{self, Piece};
use trefoil_replica::single_leader::slots::stored_holdings;
use trefoil_replica::storage::committed_log;
use trefoil_replica::{ClientPorts, Replica};
use trefoil_store::catalog::Namespace;

use super::ABOUT;
use crate::families::fields::Fields;
use crate::topology::{client_address, client_ports};

pub(super) const BACKUP: Command<NodeHandler> = Command::new(
    Spec {
        name: "backup",
        flags: ABOUT.flags.with(Flags::ADMIN).with(Flags::NOSCRIPT).with(Flags::NO_MULTI),
        arity: -3,
        summary: "Streams a consistent copy of this node's data to `trefoil backup create`.",
        complexity: "O(N) in the size of the data, over all calls",
        ..ABOUT
    },
    backup,
);

fn backup(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    let (client, now_ms) = (call.session.address.id, call.worker.now_ms());
    let failed = |error: std::io::Error| CommandError::Detailed(format!("ERR {error}"));
    let number = |at| parse_u64(call.args.get(at)).ok_or(CommandError::NotInteger);
    let fields = match (&call.args.get(2).to_ascii_uppercase()[..], call.args.len()) {
        (b"SOURCE", 3) => source(&node.replica, client_ports(call)),
        (b"BEGIN", 4) => {
            source::begin(&node.replica, client, Lsn(number(3)?), now_ms).map_err(failed)?;
            source(&node.replica, client_ports(call))
        }
        (b"HISTORY", 3) => history(&node.replica),
        (b"TIMESTAMP", 4) => {
            let lsn = number(3)?;
            let mut fields = Fields::default();
            fields
                .optional("hlc", fingerprint::timestamp(&node.replica, Lsn(lsn)).map(|hlc| hlc.0));
            fields
        }
        (b"LOST", 7) => {
            let position = Position { epoch: Epoch(number(3)?), lsn: Lsn(number(4)?) };
            let record = LostRecord { position, hlc: Hlc(number(5)?), is_own: number(6)? != 0 };
            let mut fields = Fields::default();
            fields.flag("failover", record.is_lost_in_failover(&node.replica));
            fields
        }
        (b"NEXT", 3) => piece(source::next(&node.replica, client, now_ms).map_err(failed)?),
        _ => return Err(CommandError::Syntax),
    };
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}

fn source(replica: &Replica, ports: ClientPorts<'_>) -> Fields {
    let (member, members) = source::member_names(replica);
    let others = replica.merging.forwarding_targets().into_iter();
    let mut fields = Fields::default();
    fields.text("stream", source::stream_id(replica));
    fields.text("cluster", source::cluster_id(replica));
    fields.text("member", member);
    fields.list("members", members);
    fields.optional("shards", replica.keyspace.holdings().map(|it| it.serves.bits()));
    fields.flag("leader", replica.replication.is_leading());
    fields.flag("ready", trefoil_replica::health::readiness::readiness(replica).is_ok());
    fields.optional("committed", committed_log::end(replica).map(|lsn| lsn.0));
    fields.number("last", replica.keyspace.sequencer().last_lsn().0);
    fields.list(
        "others",
        others.map(|it| format!("{}:{}", it.host, ports.port(it.node, it.port))).collect(),
    );
    describe_shard(replica, ports, &mut fields);
    fields
}

/// Adds the slots for which this node's data is complete, and the addresses of all shards' nodes.
fn describe_shard(replica: &Replica, ports: ClientPorts<'_>, fields: &mut Fields) {
    // The version is read first, so that a later change cannot go unnoticed.
    fields.number("holdings-version", replica.keyspace.catalog().version(Namespace::Slots));
    let holdings = stored_holdings(&replica.keyspace);
    let slots = holdings.unwrap_or(Holdings::initial(replica.sharding.shard())).slots;
    fields.list("holdings", slots.bits().iter().map(u64::to_string).collect());
    fields.flag("sharded", replica.topology().is_sharded() || holdings.is_some());
    let view = replica.control_plane.view().filter(|view| view.state.sharding.is_enabled());
    let members = view.iter().flat_map(|view| view.state.members.values());
    let data_nodes = members.filter(|member| member.kind.has_data());
    fields
        .list("nodes", data_nodes.map(|it| ports.address(it.node, &client_address(it))).collect());
}

/// The positions in this node's log, with which a backup finds its branch of the archive.
fn history(replica: &Replica) -> Fields {
    let describe = |entry: &EpochEntry| {
        let mut fields = Fields::default();
        fields.number("epoch", entry.epoch.0);
        fields.number("first-lsn", entry.first_lsn.0);
        fields
    };
    let mut fields = Fields::default();
    fields.text("node", replica.replication.identity().node.to_string());
    fields.maps("epochs", replica.replication.epochs().entries().iter().map(describe).collect());
    fields.number("end", replica.log.appended().0);
    let has_data = committed_log::end(replica).is_some();
    fields.flag("leader", replica.replication.is_leading() && has_data);
    fields
}

fn piece(piece: Piece) -> Fields {
    let mut fields = Fields::default();
    match piece {
        Piece::Wait => fields.text("kind", "wait"),
        Piece::Log(bytes) => {
            fields.text("kind", "log");
            fields.text("bytes", bytes);
        }
        Piece::Snapshot { bytes, total } => {
            fields.text("kind", "snapshot");
            fields.number("total", total);
            fields.text("bytes", bytes);
        }
        Piece::End { position, hlc, keys } => {
            fields.text("kind", "end");
            fields.number("epoch", position.epoch.0);
            fields.number("lsn", position.lsn.0);
            fields.number("hlc", hlc.0);
            fields.number("keys", keys);
        }
    }
    fields
}
