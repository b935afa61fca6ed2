//! A running node's answer to a damaged one: whether the cluster can do without its files.
//!
//! A damaged node gives no answers, and neither does an empty one confirm anything, so two damaged
//! nodes cannot each rely on the other.

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, Epoch, NodeId, RegionId, SortedSet};
use trefoil_cluster::state::{Granted, PeerAddress};
use trefoil_membership::View;
use trefoil_membership::table::{IDS_MAX, State};

use super::record::{Scope, decode, encode, peer_addresses};
use crate::replica::Replica;
use crate::single_leader::replication::PeerCommand;

/// The channel of control links that carries the messages.
pub const CHANNEL: u8 = 254;

const MAY_LACK: &str = "the leader may lack acknowledged writes that only this node has, because \
                        it took over without a proof that it had them all";
const NO_MAJORITY: &str = "the other nodes have no majority that could admit a replacement";
const IN_DOUBT: &str = "a peer may itself have lost writes, and has not caught up";
const UNDELIVERED: &str = "a stand-in has not delivered this node's writes to their other replicas";

/// A message on [`CHANNEL`], in the same envelope as `node.peers`. The damaged node dials under a
/// random node id. Its replacement then sends `JoinReplacing` in place of `Join`, on control and
/// membership links.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Request(Request),
    Response(Response),
}

/// The damaged node's part of its [`PeerRecord`](super::PeerRecord).
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    /// The sender's monotonic clock, which the response repeats.
    pub(super) sent_ms: u64,
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) scope: Scope,
    pub(super) epoch: Epoch,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Response {
    pub(super) sent_ms: u64,
    pub(super) verdict: Verdict,
    /// The current addresses of the damaged node's peers.
    pub(super) peers: SortedSet<PeerAddress>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Verdict {
    /// Another node has to decide.
    Abstains,
    /// The reason why the node must keep its files.
    Refuses(String),
    /// The sender has the node's acknowledged writes, together with the members in `needed`, all of
    /// which must confirm. `member` is the sender's name. Both are empty if the sender decides
    /// alone.
    Confirms { member: String, needed: SortedSet<String> },
}

/// Returns the reply to a message on [`CHANNEL`]. A node of another cluster gets none.
pub fn answer(replica: &Replica, body: &[u8]) -> Option<Vec<u8>> {
    let Message::Request(request) = decode(body)? else { return None };
    let (view, live) = (replica.control_plane.view()?, replica.control_plane.live.view());
    let is_ours = [view.state.cluster, replica.replication.cluster()].contains(&request.cluster)
        || live.as_ref().is_some_and(|live| live.table.cluster == request.cluster);
    if !is_ours || !replica.rejoin.is_registered() {
        return None;
    }
    let verdict = match (request.scope, live.as_deref()) {
        _ if !replica.replication.is_leading() || !replica.control_plane.lease.holds() => {
            Ok(Verdict::Abstains)
        }
        (Scope::Group, live) => of_group(replica, &request, live),
        (Scope::ManualFollower, _) => of_manual_follower(replica, &request),
        (Scope::Member, Some(live)) => of_member(replica, request.node, live),
        (Scope::Member | Scope::StaticMember, _) => Ok(Verdict::Abstains),
    };
    // A witness can join only through its own region.
    let peers = match view.state.members.get(&request.node) {
        Some(member) if !member.kind.has_data() => {
            let others = view.state.members.values().filter(|it| it.node != request.node);
            others.map(|it| it.addresses.peers.clone()).collect()
        }
        _ => peer_addresses(replica, request.node),
    };
    let verdict = verdict.unwrap_or_else(Verdict::Refuses);
    Some(encode(&Message::Response(Response { sent_ms: request.sent_ms, verdict, peers })))
}

fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

fn confirms_alone() -> Verdict {
    Verdict::Confirms { member: String::new(), needed: SortedSet::new() }
}

fn removed() -> String {
    "this node was removed from the cluster".into()
}

/// Only the leader of the node's shard decides. Its lease shows that a majority is running.
fn of_group(replica: &Replica, request: &Request, live: Option<&View>) -> Result<Verdict, String> {
    let Some(view) = replica.control_plane.view() else { return Ok(Verdict::Abstains) };
    let state = &view.state;
    let Some(member) = state.members.get(&request.node) else {
        let is_elsewhere = live.is_some_and(|live| live.table.member_of(request.node).is_some());
        return if is_elsewhere { Ok(Verdict::Abstains) } else { Err(removed()) };
    };
    if state.is_retired(request.node) {
        return Err(removed());
    }
    let (has_data, epoch) = (member.kind.has_data(), replica.replication.epoch());
    let leads = state.shards.get(&view.shard).is_some_and(|shard| {
        (shard.leader, shard.epoch, shard.granted) == (view.own, epoch, Granted::Yes)
    });
    if !leads || has_data && state.shard_of(request.node) != view.shard {
        return Ok(Verdict::Abstains);
    }
    require(has_majority(view.raft_leader, &view.voters, request.node), NO_MAJORITY)?;
    if has_data {
        let is_lossless =
            epoch > request.epoch && state.has_all_writes_since(view.shard, request.epoch);
        require(epoch == request.epoch || is_lossless, MAY_LACK)?;
        require(replica.merging.doubt_problem(replica).is_none(), IN_DOUBT)?;
        require(
            live.is_none_or(|it| has_majority(it.leader, &it.voters, request.node)),
            NO_MAJORITY,
        )?;
    }
    Ok(confirms_alone())
}

/// Whether a Raft group works without `node`.
fn has_majority(leader: Option<NodeId>, voters: &SortedSet<NodeId>, node: NodeId) -> bool {
    leader.is_some_and(|leader| leader != node) && (voters.len() > 2 || !voters.contains(&node))
}

/// No control plane replaces such a follower, so the leader forgets it as it confirms.
fn of_manual_follower(replica: &Replica, request: &Request) -> Result<Verdict, String> {
    let replication = &replica.replication;
    let has_recovered = replication
        .lossless_recovery()
        .is_some_and(|epochs| epochs.end == replication.epoch() && epochs.contains(&request.epoch));
    require(replication.epoch() == request.epoch || has_recovered, MAY_LACK)?;
    let followers = replication.followers();
    let row = followers.iter().find(|row| row.node == request.node);
    require(row.is_none_or(|row| !row.state.is_attached()), "its old link is still open")?;
    if row.is_some() || replication.members().contains(&request.node) {
        replication.orders.put(PeerCommand::Forget(request.node));
        replica.host.wake_peers();
    }
    Ok(confirms_alone())
}

/// The second copy of a write can be on any member, so all of them must confirm.
fn of_member(replica: &Replica, node: NodeId, live: &View) -> Result<Verdict, String> {
    let table = &live.table;
    let (id, damaged) = table.member_of(node).ok_or_else(removed)?;
    let own = table.member_of(replica.replication.identity().node);
    let Some((_, own)) = own else { return Ok(Verdict::Abstains) };
    let merging = &replica.merging;
    let is_idle = table.round.is_none() && table.live().all(|(_, it)| it.state == State::Active);
    require(is_idle && damaged.nodes.len() == 1, "a membership change is in progress")?;
    require(!merging.is_in_doubt(), IN_DOUBT)?;
    require(has_majority(live.leader, &live.voters, node), NO_MAJORITY)?;
    require(table.members.len() < IDS_MAX, "the cluster has no replica id left")?;
    let mut shards = table.placement.iter().flat_map(|placement| &placement.replicas);
    let has_only_copy = shards.any(|replicas| replicas.contains(&id) && replicas.len() == 1);
    require(!has_only_copy, "some keys have no other replica")?;
    // A hint is only in the stand-in's log, which may have been trimmed or repaired since.
    require(!merging.has_undelivered_hints(&replica.keyspace, RegionId(id.into())), UNDELIVERED)?;
    let needed = table.live().filter(|(other, _)| *other != id).map(|(_, it)| it.name.clone());
    Ok(Verdict::Confirms { member: own.name.clone(), needed: needed.collect() })
}
