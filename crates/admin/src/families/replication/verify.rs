//! REPLICATION VERIFY: compares this replica's data with the others'.

use std::sync::Arc;

use trefoil_clock::RegionId;
use trefoil_commands::{Command, CommandError, Spec};
use trefoil_node::node::Node;
use trefoil_node::session::{Comparisons, Suspended};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::merging::state::PeerReport;
use trefoil_status::reader::Reader;
use trefoil_store::key::STRIPES;

use super::{ABOUT, followers};
use crate::families::fields::{Fields, write_all};

const ALL_STRIPES: std::ops::Range<u16> = 0..STRIPES as u16;

pub(super) const VERIFY: Command<NodeHandler> = Command::new(
    Spec {
        name: "verify",
        flags: super::REVEALS,
        arity: 2,
        summary: "Compares a leader's data with its followers and the other regions, during writes.",
        complexity: "O(N) where N is the number of keys",
        ..ABOUT
    },
    verify,
);

fn verify(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let login = call.session.login.duplicate();
    reply_when_compared(call, |node, requests| {
        let Some(followers) = followers::rows(node, &mut requests.followers)? else {
            return Ok(None);
        };
        if !node.topology().merges() {
            return Ok(Some(followers));
        }
        let request = || node.replica.merging.request_pass(&node.replica, ALL_STRIPES, false);
        let Some(report) = requests.members.get_or_insert_with(request).take_report() else {
            return Ok(None);
        };
        let members =
            report.peers.iter().map(|(id, peer)| member_row(node, *id, peer, &login.reader()));
        Ok(Some(members.chain(followers).collect()))
    })
}

/// Calls `poll` again after each change, with the requests that it has made, until it has rows.
pub(super) fn reply_when_compared(
    call: &mut NodeCall<'_>,
    poll: impl FnOnce(&Node, &mut Comparisons) -> Result<Option<Vec<Fields>>, CommandError>,
) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    let mut requests = match call.session.suspended.take() {
        Some(Suspended::Comparison(requests)) => requests,
        _ => Box::default(),
    };
    call.worker.router().expect_change();
    if let Some(rows) = poll(&node, &mut requests)? {
        write_all(&mut call.reply(), &rows);
        return Ok(Flow::Continue);
    }
    if !call.worker.is_in_exec() {
        call.session.suspended = Some(Suspended::Comparison(requests));
    }
    Ok(Flow::Retry)
}

fn member_row(node: &Node, id: RegionId, peer: &PeerReport, reader: &Reader<'_>) -> Fields {
    let keyspace = &node.replica.keyspace;
    let merging = &node.replica.merging;
    let shared = ALL_STRIPES.filter(|stripe| peer.shards.has(keyspace.shard_of((*stripe).into())));
    let mut same = 0;
    let mut busy = 0;
    for stripe in shared.filter(|stripe| !peer.diverged.contains(stripe)) {
        if stripe < peer.next && !peer.undecided.contains(&stripe) {
            same += 1;
        } else {
            busy += 1;
        }
    }
    let state = match &peer.first_diverged {
        _ if !merging.link(id).is_up => "down",
        Some(_) => "differs",
        None if busy > 0 => "busy",
        None => "same",
    };
    let mut fields = Fields::default();
    fields.text("region", merging.map().name(id));
    fields.text("state", state);
    fields.number("same-stripes", same);
    fields.number("busy-stripes", busy);
    if let Some((table, key)) = &peer.first_diverged {
        fields.number("db", keyspace.db_of(*table).into());
        fields.text("key", reader.name(keyspace.db_of(*table), key));
    }
    fields
}
