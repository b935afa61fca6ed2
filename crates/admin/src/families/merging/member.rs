//! MEMBER: shows and changes the member table of a multi-leader or leaderless cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId, RegionId};
use trefoil_cluster::state::Drain;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Group, Spec, parse_i64};
use trefoil_membership::table::{
    Command as Change, IDS_MAX, Member, Refusal, ReplicaId, State, Table, Target,
};
use trefoil_membership::{Liveness, Request, View};
use trefoil_node::node::Node;
use trefoil_node::session::{Asked, Waiting};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::ClientPorts;
use trefoil_replication::leaderless::QUORUM;
use trefoil_status::cluster::NumericQuorums;

use crate::families::control_request::{BUSY, IN_EXEC, REQUEST_TIMEOUT_MS};
use crate::families::fields::Fields;
use crate::families::help::{container, help, reply_help};
use crate::names;
use crate::topology::client_ports;

/// The commands that this module adds to the command table.
pub(crate) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "member",
        arity: -2,
        flags: Spec::BASE.flags,
        summary: "Commands that manage regions and leaderless nodes.",
        complexity: "Depends on subcommand.",
        ..CHANGES
    },
    run: container,
    subcommands: &[HELP, LIST, RECOVER, REMOVE, REPLACE],
}];

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);
const CHANGES: Spec = Spec {
    arity: -3,
    flags: ANY_TIME.with(Flags::ADMIN).with(Flags::NOSCRIPT),
    group: Group::Server,
    since: "7.2.0",
    complexity: "O(N) in the number of nodes",
    ..Spec::BASE
};
const NAME: Arg = Arg::required("member", ArgKind::String);

const NOT_LIVE: CommandError = CommandError::Other(
    "ERR this needs a cluster that was created with --mode leaderless or --mode multi-leader, and \
     without --regions",
);
const ONE_NODE: CommandError = CommandError::Other(
    "ERR this is one of several nodes of a region: name the region, or remove the node with \
     `trefoil cluster drain NODE --remove`",
);

const LIST: Command<NodeHandler> = Command::new(
    Spec {
        name: "list",
        arity: 2,
        flags: ANY_TIME.with(Flags::REVEALS),
        summary: "Returns the member table and the progress of a membership change.",
        ..CHANGES
    },
    |call| {
        describe(&call.worker.node, client_ports(call)).ok_or(NOT_LIVE)?.write(&mut call.reply());
        Ok(Flow::Continue)
    },
);

/// The reply of MEMBER LIST. `None` without live membership.
pub(crate) fn describe(node: &Node, ports: ClientPorts<'_>) -> Option<Fields> {
    let view = node.replica.control_plane.live.view()?;
    let (table, mut fields) = (&view.table, Fields::default());
    fields.text("cluster", table.cluster.to_string());
    fields.text("mode", table.mode.name());
    fields.number("version", table.version.revision);
    fields.text("own-state", table.state_of(node.replica.replication.identity().node).name());
    fields.text("raft-leader", view.leader.map(|node| node.to_string()).unwrap_or_default());
    fields.optional("n", table.placement.as_ref().map(|placement| placement.n.into()));
    fields.number("ids-left", (IDS_MAX - table.members.len()) as u64);
    let change = table.progress().map(|progress| progress + &slot_advice(node, &view));
    fields.text("change", change.unwrap_or_default());
    let vacancy = table.vacancy.map(|id| table.members[usize::from(id)].name.as_str());
    fields.text("awaits-replacement", vacancy.unwrap_or_default());
    fields.maps(
        "nodes",
        table.live().flat_map(|(id, it)| rows(node, &view, ports, id, it)).collect(),
    );
    Some(fields)
}

/// Names a slot of the changes feed that the change may be waiting for.
fn slot_advice(node: &Node, view: &View) -> String {
    let is_leaving = |log: u32| {
        view.table.members.get(log as usize).is_some_and(|it| it.state == State::Leaving)
    };
    let slots = node.replica.change_slots();
    let slot = slots.iter().find(|slot| slot.cursor.places().any(|place| is_leaving(place.log)));
    let name = node.replica.delaying_slot().or_else(|| slot.map(|slot| slot.name.clone()));
    name.map(|name| {
        format!("; if this lasts, read and acknowledge changes slot {name}, or drop it")
    })
    .unwrap_or_default()
}

/// One row for each node of a member.
fn rows(
    node: &Node,
    view: &View,
    ports: ClientPorts<'_>,
    id: ReplicaId,
    member: &Member,
) -> Vec<Fields> {
    let assigned = view.table.placement.as_ref().map(|placement| placement.load(id) as u64);
    let served = (assigned.is_some() && node.topology().merges())
        .then(|| node.replica.merging.served_by(RegionId(id.into())).len() as u64);
    let mut rows = Vec::new();
    for (node, at) in &member.nodes {
        let mut fields = Fields::default();
        fields.text("name", member.name.as_str());
        fields.number("id", id.into());
        fields.text("state", member.state.name());
        fields.text("node", node.to_string());
        fields.text("address", ports.address(*node, &at.client));
        fields.text("peers", at.peer.to_string());
        fields.text("gossip", view.liveness.get(node).unwrap_or(&Liveness::Suspect).name());
        fields.flag("voter", view.voters.contains(node));
        fields.optional("shards", served);
        fields.optional("shards-assigned", assigned);
        fields.text("node-name", view.table.names.get(node).map_or("", |it| it.text.as_str()));
        if ports.is_guess(RegionId(id.into()), *node) {
            fields.flag("port-guessed", true);
        }
        rows.push(fields);
    }
    rows
}

const REMOVE: Command<NodeHandler> = Command::new(
    Spec {
        name: "remove",
        summary: "Starts to remove a region or a leaderless node.",
        args: &[NAME, Arg::optional("force", "FORCE", ArgKind::PureToken)],
        ..CHANGES
    },
    |call| {
        let is_forced = call.args.len() == 4 && call.args.get(3).eq_ignore_ascii_case(b"force");
        if call.args.len() > 3 && !is_forced {
            return Err(CommandError::Syntax);
        }
        submit(call, |call, table| {
            let (own, target) =
                (&call.worker.node, find(table, client_ports(call), call.args.get(2))?);
            if let Target::Node(node) = target {
                crate::families::removal::check(own, node)?;
            }
            match target {
                _ if is_forced => Ok(Request::Change(Change::Evict(target))),
                Target::Node(node) if is_released(own, node) => Ok(Request::Release(node)),
                Target::Node(_) => Err(ONE_NODE),
                Target::Member(id) => {
                    let left = table.live().filter(|(other, _)| *other != id).count();
                    check_quorums(own, left.max(1))?;
                    check_homes(own, RegionId(id.into()))?;
                    Ok(Request::Change(Change::Drain(id)))
                }
            }
        })
    },
);

/// Refuses to drain a home. A lost one can be removed, which leaves its rules orphaned.
fn check_homes(own: &Node, region: RegionId) -> Result<(), CommandError> {
    match own
        .replica
        .home_table()
        .filter(|table| table.key_homes().any(|it| it.is_fixed_at(region)))
    {
        Some(table) => Err(CommandError::Detailed(format!(
            "ERR region \"{}\" is the home of keys (see HOME LIST); first move them with HOME SET \
             or `trefoil home set PREFIX REGION`",
            table.name(region)
        ))),
        None => Ok(()),
    }
}

/// Whether a node of this region is drained for removal, and can no longer become its leader.
fn is_released(own: &Node, node: NodeId) -> bool {
    own.replica.control_plane.view().is_some_and(|view| {
        view.state.drain(node) == Some(Drain::Removal)
            && !view.state.shards.values().any(|shard| shard.electable.contains(&node))
    })
}

const REPLACE: Command<NodeHandler> = Command::new(
    Spec {
        name: "replace",
        arity: 3,
        summary: "Removes a dead member and reserves its shards for the next node that joins.",
        args: &[NAME],
        ..CHANGES
    },
    |call| {
        submit(call, |call, table| match find(table, client_ports(call), call.args.get(2))? {
            Target::Member(id) => Ok(Request::Change(Change::Replace(id))),
            Target::Node(_) => Err(ONE_NODE),
        })
    },
);

const RECOVER: Command<NodeHandler> = Command::new(
    Spec {
        name: "recover",
        summary: "Removes lost members when the remaining nodes are not a majority.",
        args: &[Arg { multiple: true, ..NAME }],
        ..CHANGES
    },
    |call| {
        submit(call, |call, table| {
            let mut lost = Vec::new();
            for word in call.args.skip(2).iter() {
                lost.extend(
                    Some(find(table, client_ports(call), word)?)
                        .filter(|target| !lost.contains(target)),
                );
            }
            Ok(Request::Recover(lost))
        })
    },
);

/// The part of KEYSPACE ALTER that changes the replication factor.
pub(crate) fn set_n(call: &mut NodeCall<'_>, value: &[u8]) -> Result<Flow, CommandError> {
    let is_forced = call.args.get(call.args.len() - 1).eq_ignore_ascii_case(b"force");
    submit(call, |call, _| {
        let n = parse_i64(value).and_then(|n| u8::try_from(n).ok()).filter(|n| *n > 1);
        let n = n.ok_or_else(|| refused(&Refusal::InvalidN))?;
        check_quorums(&call.worker.node, n.into())?;
        Ok(if is_forced { Request::ForceN(n) } else { Request::Change(Change::SetN(n)) })
    })
}

/// Refuses a change after which a numeric `r` or `w` could never be met.
fn check_quorums(node: &Node, replicas: usize) -> Result<(), CommandError> {
    let settings = &node.replica.settings.replication;
    let sizes = [&settings.read_quorum, &settings.write_quorum].map(|level| {
        Some(level.load(Relaxed)).filter(|level| *level < QUORUM).map(|it| usize::from(it) + 1)
    });
    let refusal = NumericQuorums(sizes).refusal(replicas);
    refusal.map_or(Ok(()), |text| Err(CommandError::Detailed(format!("ERR {text}"))))
}

fn find(table: &Table, ports: ClientPorts<'_>, word: &[u8]) -> Result<Target, CommandError> {
    let word = String::from_utf8_lossy(word);
    let named = names::in_table(table, &word)?.map(|node| node.to_string());
    let by_tls_address = |refusal| {
        let found = table.nodes().filter(|(node, at)| {
            let address = ports.address(*node, &at.client);
            address == word || address.rsplit(':').next() == Some(&word)
        });
        let [(node, _)] = Vec::from_iter(found)[..] else { return Err(refusal) };
        table.find(&node.to_string())
    };
    table
        .find(named.as_deref().unwrap_or(&word))
        .or_else(by_tls_address)
        .map_err(|refusal| refused(&refusal))
}

fn refused(refusal: &Refusal) -> CommandError {
    let code = if *refusal == Refusal::TimedOut { "UNKNOWN" } else { "ERR" };
    CommandError::Detailed(format!("{code} {refusal}"))
}

/// Submits the request on the first call, and replies OK once it is committed.
fn submit(
    call: &mut NodeCall<'_>,
    request: impl FnOnce(&NodeCall<'_>, &Table) -> Result<Request, CommandError>,
) -> Result<Flow, CommandError> {
    let (node, now_ms) = (Arc::clone(&call.worker.node), call.worker.now_ms());
    let live = &node.replica.control_plane.live;
    call.worker.router().expect_change_since(node.replica.replication.changes());
    let Some(&Waiting { asked: Asked::Answer(id), until_ms, .. }) = call.session.waiting.as_deref()
    else {
        if call.worker.is_in_exec() {
            return Err(IN_EXEC);
        }
        let request = request(call, &live.view().ok_or(NOT_LIVE)?.table)?;
        let mut waiting =
            Waiting::new(now_ms + REQUEST_TIMEOUT_MS, Lsn::ZERO, &node.counters.waiting);
        waiting.asked = Asked::Answer(live.requests.ask(request).ok_or(BUSY)?);
        call.session.waiting = Some(Box::new(waiting));
        return Ok(Flow::Retry);
    };
    let timeout = (until_ms <= now_ms).then_some(Err(Refusal::TimedOut));
    let Some(answer) = live.requests.fetch(id).or(timeout) else { return Ok(Flow::Retry) };
    call.session.waiting = None;
    answer.map_err(|refusal| refused(&refusal))?;
    call.reply().ok();
    Ok(Flow::Continue)
}

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "MEMBER <subcommand> [<arg> ...]. Subcommands are:",
            "LIST",
            "    The regions or leaderless nodes, and the membership change in progress.",
            "REMOVE <member> [FORCE]",
            "    Hand the member's data over, then remove it. FORCE removes a dead member at once.",
            "REPLACE <member>",
            "    Remove a dead member and reserve its shards for the next node that joins.",
            "RECOVER <member> [<member> ...]",
            "    Remove lost members when the remaining nodes are not a majority.",
        ],
    )
});
