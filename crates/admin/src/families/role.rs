//! REPLICAOF, SLAVEOF and ROLE.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits, parse_i64,
};
use trefoil_config::region_map::is_host;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::export::redis_links::{LinkPhase, Source};
use trefoil_replica::single_leader::replication::{
    FollowerRow, FollowerState, LeaderLink, LinkState, PeerCommand, Replication,
};
use trefoil_status::is_master;

use super::ordered::carry_out;
use super::{redis_sentinel, redis_source};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[REPLICAOF, SLAVEOF, ROLE];

const FOLLOWS: Spec = Spec {
    name: "replicaof",
    arity: 3,
    flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE).with(Flags::NO_ASYNC_LOADING),
    group: Group::Server,
    since: "5.0.0",
    summary: "Follows a leader or a Redis server, replacing the local data, or promotes this node (NO ONE).",
    args: &[Arg::required(
        "args",
        ArgKind::OneOf(&[
            Arg::required(
                "host-port",
                ArgKind::Block(&[
                    Arg::required("host", ArgKind::String),
                    Arg::required("port", ArgKind::Integer),
                ]),
            ),
            Arg::required(
                "no-one",
                ArgKind::Block(&[Arg::word("no", "NO"), Arg::word("one", "ONE")]),
            ),
        ]),
    )],
    traits: Traits::NEEDS_PERSISTENCE.with(Traits::PREPARES_IN_MULTI),
    ..Spec::BASE
};

const REPLICAOF: Command<NodeHandler> = Command::new(FOLLOWS, replicaof);

const SLAVEOF: Command<NodeHandler> = Command::new(
    Spec { name: "slaveof", since: "1.0.0", summary: "Older name of REPLICAOF.", ..FOLLOWS },
    replicaof,
);

/// The error for manual role changes in a cluster, whose leader is elected.
pub(super) const MANAGED: CommandError =
    CommandError::Other("ERR roles are assigned by the cluster; use FAILOVER to change the leader");

/// Following another node would replace the writes that the member has acknowledged.
const LIVE_MEMBER: CommandError = CommandError::Other(
    "ERR a member of a multi-leader or leaderless cluster cannot follow another Trefoil node; see \
     `trefoil cluster remove`",
);

fn refuse_if_managed(call: &mut NodeCall<'_>) -> Result<(), CommandError> {
    if call.worker.replica.topology().is_managed() {
        call.session.waiting = None;
        return Err(MANAGED);
    }
    Ok(())
}

fn replicaof(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let target = parse_target(call.args.get(1), call.args.get(2));
    if let Ok(Some((host, port))) = &target
        && redis_sentinel::awaits_probe(call, host, *port)
    {
        return Ok(Flow::Retry);
    }
    // The command is only being queued; see `Traits::PREPARES_IN_MULTI`.
    if call.session.queue().is_some() {
        return Ok(Flow::Continue);
    }
    let result = target.and_then(|target| match target {
        Some((host, port)) => follow(call, &host, port),
        None => {
            redis_sentinel::check_promotion(call)?;
            redis_source::cut_over(call)?.map_or_else(|| lead(call), Ok)
        }
    });
    call.session.is_replicaof_refused = result.is_err();
    result
}

/// Returns `None` for NO ONE.
fn parse_target(host: &[u8], port: &[u8]) -> Result<Option<(String, u16)>, CommandError> {
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        return Ok(None);
    }
    let port = parse_i64(port)
        .and_then(|port| u16::try_from(port).ok())
        .ok_or(CommandError::Other("ERR Invalid master port"))?;
    let host = std::str::from_utf8(host).ok().filter(|host| is_host(host));
    Ok(Some((host.ok_or(CommandError::Other("ERR Invalid master host"))?.to_string(), port)))
}

fn follow(call: &mut NodeCall<'_>, host: &str, port: u16) -> Result<Flow, CommandError> {
    redis_sentinel::check_demotion(call, host, port)?;
    if let Some(flow) = redis_source::follow(call, host, port)? {
        return Ok(flow);
    }
    refuse_if_managed(call)?;
    if call.worker.replica.members().is_live() {
        return Err(LIVE_MEMBER);
    }
    let link = |replication: &Replication| {
        let is_it = |link: &LeaderLink| link.port == port && link.host.eq_ignore_ascii_case(host);
        replication.leader().filter(|link| !is_master(replication) && is_it(link))
    };
    // The first attempt to connect may fail before this worker looks again.
    let follows = |replication: &Replication| {
        link(replication).is_some_and(|it| it.trouble.is_none() || replication.orders.is_empty())
    };
    let is_new = call.session.waiting.is_none();
    // Repeating the command for a leader that was refused permits discarding this node's history.
    if is_new && link(&call.worker.replica.replication).is_some_and(|it| it.trouble.is_none()) {
        call.reply().simple("OK Already connected to specified master");
        return Ok(Flow::Continue);
    }
    if is_new {
        call.worker.replica.settings.replication.set_replicaof(Some((host, port)));
    }
    carry_out(call, || PeerCommand::Follow { host: host.into(), port }, follows)
}

fn lead(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    refuse_if_managed(call)?;
    let node = &call.worker.node;
    if call.session.waiting.is_none() {
        if node.replica.replication.is_leading() {
            call.reply().ok();
            return Ok(Flow::Continue);
        }
        if node.replica.vitals.awaits_first_sync.load(Relaxed)
            && let Some(LeaderLink { host, port, .. }) = node.replica.replication.leader()
        {
            tracing::warn!("stopped following {host}:{port} before the first sync was complete");
        }
        node.replica.settings.replication.set_replicaof(None);
    }
    carry_out(call, || PeerCommand::Lead, Replication::is_leading)
}

const ROLE: Command<NodeHandler> = Command::new(
    Spec {
        name: "role",
        arity: 1,
        flags: Flags::NOSCRIPT
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::FAST)
            .with(Flags::REVEALS),
        group: Group::Server,
        since: "2.8.12",
        summary: "Returns the node's replication role and its leader or followers.",
        on_proxy: Availability::Yes,
        on_sentinel_port: Availability::Yes,
        ..Spec::BASE
    },
    role,
);

fn role(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.session.is_sentinel() {
        let names = call.worker.replica.settings.replication.sentinel_names();
        let mut reply = call.reply();
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(names.len());
        names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    } else if let Some(source) = shown_source(&call.worker.node) {
        slave_of_redis(call, &source);
    } else if call.session.presentation(&call.worker.node).hides_role {
        master(call, &[]);
    } else if is_master(&call.worker.replica.replication) {
        let rows = call.worker.replica.replication.followers();
        master(call, &rows);
    } else {
        slave(call);
    }
    Ok(Flow::Continue)
}

/// The Redis server whose replica this node reports to be. A cluster's leader stays `master`,
/// because clients find it by that role.
pub(super) fn shown_source(node: &Node) -> Option<Source> {
    node.replica.own_redis_source().filter(|_| !node.topology().has_membership())
}

fn slave_of_redis(call: &mut NodeCall<'_>, source: &Source) {
    let status = call.worker.replica.redis.status().clone();
    let (state, offset) = match status.phase() {
        LinkPhase::Connecting | LinkPhase::Stopped => ("connect", -1),
        LinkPhase::Downloading | LinkPhase::Loading => ("sync", -1),
        LinkPhase::Streaming => {
            ("connected", status.total(|link| link.committed_offset).cast_signed())
        }
    };
    let mut reply = call.reply();
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(source.host.as_bytes());
    reply.integer(source.port.into());
    reply.bulk(state.as_bytes());
    reply.integer(offset);
}

fn master(call: &mut NodeCall<'_>, rows: &[FollowerRow]) {
    let last = call.worker.replica.keyspace.sequencer().last_lsn();
    let online = rows.iter().filter(|row| row.state.is_online());
    let online: Vec<_> = online.map(|row| (call.worker.replica.follower_host(row), row)).collect();
    let mut reply = call.reply();
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(last.0.cast_signed());
    if online.is_empty() {
        return reply.empty_array();
    }
    reply.array(online.len());
    for (host, row) in online {
        reply.array(3);
        reply.bulk(host.unwrap_or_default().as_bytes());
        reply.bulk(row.port.to_string().as_bytes());
        reply.bulk(row.applied.to_string().as_bytes());
    }
}

fn slave(call: &mut NodeCall<'_>) {
    let node = &call.worker.node;
    let link = node.replica.replication.leader();
    let state = link.as_ref().map_or(LinkState::Down, |link| link.state);
    let applied = match state {
        LinkState::Streaming => applied(node).0.cast_signed(),
        _ => -1,
    };
    let (host, port) = link.map_or((String::new(), 0), |link| (link.host, link.port));
    let mut reply = call.reply();
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(host.as_bytes());
    reply.integer(i64::from(port));
    reply.bulk(match state {
        LinkState::Down => b"connect",
        LinkState::Connecting => b"connecting",
        LinkState::Loading { .. } => b"sync",
        LinkState::Streaming => b"connected",
    });
    reply.integer(applied);
}

/// A connected follower's state, as named in INFO.
pub(super) fn state_for_info(state: FollowerState) -> &'static str {
    match state {
        FollowerState::Snapshot { bytes: 0, .. } => "wait_bgsave",
        FollowerState::Snapshot { .. } => "send_bulk",
        _ => "online",
    }
}

/// The newest record visible to a follower's readers.
pub(super) fn applied(node: &Node) -> Lsn {
    node.replica.applier.applied()
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Lsn;
    use trefoil_node::testing::TestNode;
    use trefoil_replica::single_leader::replication::testing::row;
    use trefoil_replica::single_leader::replication::{FollowerRow, Role};

    use super::*;
    use crate::test_node;

    fn link(state: LinkState) -> Option<LeaderLink> {
        let (host, end) = ("db.example".to_string(), Lsn(9));
        Some(LeaderLink { host, port: 6379, state, node: None, end, heard_ms: 0, trouble: None })
    }

    /// The peer thread's commands, except those caused by configuration changes.
    fn orders(node: &TestNode) -> Vec<PeerCommand> {
        let orders = &node.node.replica.replication.orders;
        std::iter::from_fn(|| orders.take())
            .filter(|order| *order != PeerCommand::Reconfigure)
            .collect()
    }

    #[test]
    fn a_leader_lists_its_streaming_followers() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("ROLE", "*3 $6 master :0 *0"), ("SET k v", "+OK")]);
        let loading = FollowerState::Snapshot { sent: 1, bytes: 2 };
        node.node.replica.replication.set_followers(vec![
            row(1),
            FollowerRow { state: loading, ..row(2) },
            FollowerRow { state: FollowerState::Detached, ..row(3) },
            FollowerRow { state: FollowerState::CatchingUp, applied: Lsn(7), ..row(4) },
        ]);
        let followers = "*2 *3 $9 127.0.0.1 $4 7001 $2 10 *3 $9 127.0.0.1 $4 7004 $1 7";
        node.check(&mut client, &[("ROLE", &format!("*3 $6 master :1 {followers}"))]);
    }

    #[test]
    fn a_follower_names_its_leader_and_the_state_of_the_link() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.run(&mut client, "SET k v");
        node.node.replica.replication.set_role(Role::Following);
        for (state, shown) in [
            (LinkState::Down, "$7 connect :-1"),
            (LinkState::Connecting, "$10 connecting :-1"),
            (LinkState::Loading { received: 1, bytes: 2 }, "$4 sync :-1"),
            (LinkState::Streaming, "$9 connected :0"),
        ] {
            node.node.replica.replication.set_leader(link(state));
            let expected = format!("*5 $5 slave $10 db.example :6379 {shown}");
            node.check(&mut client, &[("ROLE", &expected)]);
        }
        node.node.replica.replication.set_role(Role::Deposed);
        node.node.replica.replication.set_leader(None);
        node.check(&mut client, &[("ROLE", "*5 $5 slave $0  :0 $7 connect :-1")]);
    }

    #[test]
    fn replicaof_is_answered_when_the_node_follows() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("REPLICAOF DB.example 6379", "")]);
        assert_eq!(client.flow, Flow::Retry);
        let (host, port) = ("DB.example".to_string(), 6379);
        assert_eq!(orders(&node), [PeerCommand::Follow { host, port }]);
        node.check(&mut client, &[("REPLICAOF DB.example 6379", "")]);
        assert_eq!(orders(&node), [], "the role change is requested once");
        node.node.replica.replication.set_leader(link(LinkState::Connecting));
        node.node.replica.replication.set_role(Role::Following);
        node.check(
            &mut client,
            &[
                ("REPLICAOF DB.example 6379", "+OK"),
                ("SLAVEOF db.example 6379", "+OK Already connected to specified master"),
                ("CONFIG GET replicaof", "*2 $9 replicaof $15 DB.example 6379"),
                ("REPLICAOF no ONE", ""),
            ],
        );
        assert_eq!(orders(&node), [PeerCommand::Lead]);
        node.node.replica.replication.set_role(Role::Leading);
        node.check(
            &mut client,
            &[
                ("REPLICAOF no ONE", "+OK"),
                ("SLAVEOF NO ONE", "+OK"),
                ("CONFIG GET slaveof", "*2 $7 slaveof $0"),
            ],
        );
        assert_eq!(orders(&node), []);
    }

    #[test]
    fn a_cluster_member_refuses_replicaof() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.node.replica.topology.set_managed(true);
        let refused = "-ERR roles are assigned by the cluster; use FAILOVER to change the leader";
        node.check(
            &mut client,
            &[("REPLICAOF NO ONE", refused), ("REPLICAOF h 1", refused), ("SLAVEOF h 2", refused)],
        );
        // A member may follow a Redis server, so the target is parsed first.
        node.check(&mut client, &[("SLAVEOF h x", "-ERR Invalid master port")]);
        assert_eq!(orders(&node), []);
    }

    #[test]
    fn an_unfinished_role_change_ends_as_unknown() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("REPLICAOF h 1", "")]);
        node.pass_ms(10_000);
        let answer = node.run(&mut client, "REPLICAOF h 1");
        assert!(answer.starts_with("-UNKNOWN the request was accepted"), "{answer}");
        assert_eq!(orders(&node).len(), 1);
        node.check(
            &mut client,
            &[("MULTI", "+OK"), ("REPLICAOF h 1", "+QUEUED"), ("EXEC", "*1 +OK")],
        );
        assert_eq!(orders(&node).len(), 1);
    }

    #[test]
    fn an_invalid_leader_address_gets_the_error_of_redis() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("REPLICAOF h x", "-ERR Invalid master port"),
                ("REPLICAOF h 65536", "-ERR Invalid master port"),
                ("REPLICAOF h -5", "-ERR Invalid master port"),
                ("REPLICAOF no two", "-ERR Invalid master port"),
                ("REPLICAOF \"a b\" 1", "-ERR Invalid master host"),
                ("REPLICAOF no", "-ERR wrong number of arguments for 'replicaof' command"),
            ],
        );
        assert_eq!(orders(&node), []);
    }
}
