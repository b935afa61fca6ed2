//! Pub/sub: the subscribe, unsubscribe and publish commands, and PUBSUB.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{
    Access, AclExemption, Arg, ArgKind, Availability, ChannelUse, Command, CommandError, Flags,
    Group, KeySpec, Spec, Traits,
};
use trefoil_node::editors::PRESENCE_PREFIX;
use trefoil_node::mail::census::{Query, Tally};
use trefoil_node::session::subscriptions::Topic;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::feed::outbox::Kind;
use trefoil_wire::resp::Reply;

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[
    PSUBSCRIBE,
    PUBLISH,
    PUBSUB,
    PUNSUBSCRIBE,
    SPUBLISH,
    SSUBSCRIBE,
    SUBSCRIBE,
    SUNSUBSCRIBE,
    UNSUBSCRIBE,
];

const BASE: Spec = Spec {
    flags: Flags::PUBSUB.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE),
    group: Group::Pubsub,
    since: "2.0.0",
    ..Spec::BASE
};

/// Shard channels map to slots as keys do. Cluster clients find them through this key
/// specification.
const CHANNELS_TO_END: &[KeySpec] = &[KeySpec::to_end(1, 1, Access::Channel)];

const SUBSCRIBE: Command<NodeHandler> = Command::new(
    Spec {
        name: "subscribe",
        arity: -2,
        summary: "Listens for messages to these channels.",
        complexity: "O(N) in the number of channels",
        args: &[Arg::several("channel", ArgKind::String)],
        traits: Traits::WHILE_SUBSCRIBED,
        channels: ChannelUse::Subscribes,
        on_sentinel_port: Availability::Yes,
        ..BASE
    },
    |call| subscribe(call, Topic::Channel, "subscribe"),
);

const PSUBSCRIBE: Command<NodeHandler> = Command::new(
    Spec {
        name: "psubscribe",
        arity: -2,
        summary: "Listens for messages to channels that match these patterns.",
        complexity: "O(N) in the number of patterns",
        args: &[Arg::several("pattern", ArgKind::Pattern)],
        traits: Traits::WHILE_SUBSCRIBED,
        channels: ChannelUse::SubscribesToPatterns,
        on_sentinel_port: Availability::Yes,
        ..BASE
    },
    |call| subscribe(call, Topic::Pattern, "psubscribe"),
);

const SSUBSCRIBE: Command<NodeHandler> = Command::new(
    Spec {
        name: "ssubscribe",
        arity: -2,
        since: "7.0.0",
        summary: "Listens for messages to these shard channels.",
        complexity: "O(N) in the number of shard channels",
        keys: CHANNELS_TO_END,
        args: &[Arg::several("shardchannel", ArgKind::String)],
        traits: Traits::NEVER_FORWARDED.with(Traits::WHILE_SUBSCRIBED),
        channels: ChannelUse::Subscribes,
        ..BASE
    },
    ssubscribe,
);

fn ssubscribe(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.worker.is_in_exec() {
        return Err(CommandError::Other("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    subscribe(call, Topic::ShardChannel, "ssubscribe")
}

fn subscribe(call: &mut NodeCall<'_>, topic: Topic, word: &str) -> Result<Flow, CommandError> {
    let node = &call.worker.node;
    let wants_events = call.args.skip(1).iter().any(|name| topic.may_receive_events(name));
    let has_events = || node.prepare_for_events(node.replica.settings.notify.load(Relaxed));
    let is_ready = || node.enroll_subscriber() && (!wants_events || has_events());
    let may_be_missed = !call.session.is_sentinel() && !is_ready();
    if may_be_missed && !call.worker.is_in_exec() {
        return Ok(Flow::Retry);
    }
    let (now_ms, gaps) = (node.message_time_ms(), node.replica.notifier.gaps());
    for name in call.args.skip(1) {
        call.session.subscribe(call.session.hub(&call.worker.node), topic, name, now_ms, gaps);
        confirm(call, topic, word, Some(name));
    }
    Ok(Flow::Continue)
}

const UNSUBSCRIBE: Command<NodeHandler> = Command::new(
    Spec {
        name: "unsubscribe",
        summary: "Unsubscribes from the given channels, or from all.",
        complexity: "O(N) in the number of channels",
        args: &[Arg { optional: true, ..Arg::several("channel", ArgKind::String) }],
        traits: Traits::WHILE_SUBSCRIBED,
        on_sentinel_port: Availability::Yes,
        ..BASE
    },
    |call| unsubscribe(call, Topic::Channel, "unsubscribe"),
);

const PUNSUBSCRIBE: Command<NodeHandler> = Command::new(
    Spec {
        name: "punsubscribe",
        summary: "Unsubscribes from the given patterns, or from all.",
        complexity: "O(N) in the number of patterns",
        args: &[Arg { optional: true, ..Arg::several("pattern", ArgKind::Pattern) }],
        traits: Traits::WHILE_SUBSCRIBED,
        on_sentinel_port: Availability::Yes,
        ..BASE
    },
    |call| unsubscribe(call, Topic::Pattern, "punsubscribe"),
);

const SUNSUBSCRIBE: Command<NodeHandler> = Command::new(
    Spec {
        name: "sunsubscribe",
        since: "7.0.0",
        summary: "Unsubscribes from the given shard channels, or from all.",
        complexity: "O(N) in the number of shard channels",
        keys: CHANNELS_TO_END,
        args: &[Arg { optional: true, ..Arg::several("shardchannel", ArgKind::String) }],
        traits: Traits::ANY_NODE.with(Traits::WHILE_SUBSCRIBED),
        ..BASE
    },
    |call| unsubscribe(call, Topic::ShardChannel, "sunsubscribe"),
);

fn unsubscribe(call: &mut NodeCall<'_>, topic: Topic, word: &str) -> Result<Flow, CommandError> {
    for name in call.args.skip(1) {
        call.session.unsubscribe(call.session.hub(&call.worker.node), topic, name);
        confirm(call, topic, word, Some(name));
    }
    if call.args.len() == 1 {
        let names = call.session.subscribed_to(topic);
        for name in &names {
            call.session.unsubscribe(call.session.hub(&call.worker.node), topic, name);
            confirm(call, topic, word, Some(name));
        }
        if names.is_empty() {
            confirm(call, topic, word, None);
        }
    }
    Ok(Flow::Continue)
}

fn confirm(call: &mut NodeCall<'_>, topic: Topic, word: &str, name: Option<&[u8]>) {
    let count = call.session.subscription_count(topic);
    for out in std::iter::once(&mut *call.out).chain(&mut call.worker.kept_pushes) {
        let mut reply = Reply::new(out, call.session.protocol);
        reply.push(3);
        reply.bulk(word.as_bytes());
        match name {
            Some(name) => reply.bulk(name),
            None => reply.null(),
        }
        reply.integer(count as i64);
    }
}

const PUBLISH: Command<NodeHandler> = Command::new(
    Spec {
        name: "publish",
        arity: 3,
        flags: Flags::PUBSUB
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::FAST)
            .with(Flags::MAY_REPLICATE),
        summary: "Sends a message to a channel's subscribers.",
        complexity: "O(N+M) in the channel's subscribers and all patterns",
        args: &[
            Arg::required("channel", ArgKind::String),
            Arg::required("message", ArgKind::String),
        ],
        channels: ChannelUse::Publishes,
        acl_exemption: AclExemption::Relay,
        ..BASE
    },
    |call| publish(call, Kind::Plain),
);

const SPUBLISH: Command<NodeHandler> = Command::new(
    Spec {
        name: "spublish",
        keys: &[KeySpec::one(1, Access::Channel)],
        since: "7.0.0",
        summary: "Sends a message to a shard channel's subscribers.",
        complexity: "O(N) in the shard channel's subscribers",
        args: &[
            Arg::required("shardchannel", ArgKind::String),
            Arg::required("message", ArgKind::String),
        ],
        channels: ChannelUse::Publishes,
        acl_exemption: AclExemption::Relay,
        ..PUBLISH.spec
    },
    |call| publish(call, Kind::Shard),
);

fn publish(call: &mut NodeCall<'_>, kind: Kind) -> Result<Flow, CommandError> {
    let (channel, payload) = (call.args.get(1), call.args.get(2));
    let receivers = match call.session.relay() {
        None => call.worker.executor.publish_message(call.session, kind, channel, payload),
        relay => call.worker.node.broadcast(kind, channel, payload, relay),
    };
    call.reply().integer(receivers as i64);
    Ok(Flow::Continue)
}

const PUBSUB: Command<NodeHandler> = Command {
    spec: Spec {
        name: "pubsub",
        arity: -2,
        flags: Flags::NONE,
        since: "2.8.0",
        summary: "Commands that inspect subscriptions.",
        complexity: "Depends on subcommand.",
        ..BASE
    },
    run: container,
    subcommands: &[CHANNELS, help(pubsub_help), NUMPAT, NUMSUB, SHARDCHANNELS, SHARDNUMSUB],
};

const INSPECTS: Spec =
    Spec { flags: Flags::PUBSUB.with(Flags::LOADING).with(Flags::STALE), since: "2.8.0", ..BASE };

const CHANNELS: Command<NodeHandler> = Command::new(
    Spec {
        name: "channels",
        arity: -2,
        summary: "Lists channels with subscribers.",
        complexity: "O(N) in the number of channels",
        args: &[Arg::optional("pattern", "", ArgKind::Pattern)],
        ..INSPECTS
    },
    |call| channels(call, Kind::Plain),
);

const SHARDCHANNELS: Command<NodeHandler> = Command::new(
    Spec {
        name: "shardchannels",
        since: "7.0.0",
        summary: "Lists shard channels with subscribers.",
        ..CHANNELS.spec
    },
    |call| channels(call, Kind::Shard),
);

fn channels(call: &mut NodeCall<'_>, kind: Kind) -> Result<Flow, CommandError> {
    if call.args.len() > 3 {
        return Err(unknown_subcommand(call));
    }
    let pattern = (call.args.len() == 3).then(|| call.args.get(2).to_vec());
    let query = Query::Channels { is_sharded: kind == Kind::Shard, pattern };
    let Some(tally) = census(call, &query) else { return Ok(Flow::Retry) };
    let reader = call.session.login.reader();
    let is_seen = |name: &&Vec<u8>| {
        name.strip_prefix(PRESENCE_PREFIX).is_none_or(|key| reader.sees_key(0, key))
    };
    let names = Vec::from_iter(tally.keys().filter(is_seen));
    let mut reply = call.reply();
    reply.array(names.len());
    names.into_iter().for_each(|name| reply.bulk(name));
    Ok(Flow::Continue)
}

/// Returns `None` while other nodes are being asked. A transaction or script holds locks and cannot
/// wait for them, so it counts this node only.
fn census(call: &mut NodeCall<'_>, query: &Query) -> Option<Tally> {
    match call.worker.is_in_exec() {
        true => Some(call.worker.node.hub.tally(query)),
        false => call.session.take_census(&call.worker.node, query, call.worker.now_ms()),
    }
}

const NUMSUB: Command<NodeHandler> = Command::new(
    Spec {
        name: "numsub",
        arity: -2,
        summary: "Counts the subscribers of channels, excluding pattern subscriptions.",
        complexity: "O(N) in the number of channels",
        args: &[Arg { optional: true, ..Arg::several("channel", ArgKind::String) }],
        ..INSPECTS
    },
    |call| numsub(call, Kind::Plain),
);

const SHARDNUMSUB: Command<NodeHandler> = Command::new(
    Spec {
        name: "shardnumsub",
        since: "7.0.0",
        summary: "Counts the subscribers of shard channels.",
        args: &[Arg { optional: true, ..Arg::several("shardchannel", ArgKind::String) }],
        ..NUMSUB.spec
    },
    |call| numsub(call, Kind::Shard),
);

fn numsub(call: &mut NodeCall<'_>, kind: Kind) -> Result<Flow, CommandError> {
    let channels = call.args.skip(2);
    let names = channels.iter().map(<[u8]>::to_vec).collect();
    let query = Query::Subscribers { is_sharded: kind == Kind::Shard, names };
    let Some(tally) = census(call, &query) else { return Ok(Flow::Retry) };
    call.reply().array(channels.len() * 2);
    for channel in channels {
        let count = tally.get(channel).copied().unwrap_or(0);
        call.reply().bulk(channel);
        call.reply().integer(count as i64);
    }
    Ok(Flow::Continue)
}

const NUMPAT: Command<NodeHandler> = Command::new(
    Spec { name: "numpat", arity: 2, summary: "Counts the patterns with subscribers.", ..INSPECTS },
    |call| {
        let Some(tally) = census(call, &Query::Patterns) else { return Ok(Flow::Retry) };
        call.reply().integer(tally.len() as i64);
        Ok(Flow::Continue)
    },
);

fn unknown_subcommand(call: &NodeCall<'_>) -> CommandError {
    let name = String::from_utf8_lossy(call.args.get(1));
    CommandError::Detailed(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
    ))
}

fn pubsub_help(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    reply_help(
        call,
        &[
            "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "CHANNELS [<pattern>]",
            "    Lists channels with subscribers (those that match the pattern).",
            "NUMPAT",
            "    Counts the patterns with subscribers.",
            "NUMSUB [<channel> ...]",
            "    Counts the subscribers of each channel, without those of patterns.",
            "SHARDCHANNELS [<pattern>]",
            "    Lists shard channels with subscribers.",
            "SHARDNUMSUB [<shardchannel> ...]",
            "    Counts the subscribers of each shard channel.",
            "HELP",
            "    Show this help.",
        ],
    )
}
