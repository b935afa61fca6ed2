//! HOTKEYS: the keys that take the most time and bytes on this node, as in Redis 8.6.

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits, parse_u64,
};
use trefoil_node::activity::{HotKeys, HotKeysOptions, HotKeysResult};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_status::top::{Metric, NAME_BYTES_MAX};
use trefoil_store::slot::SLOTS;
use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "hotkeys",
        arity: -2,
        group: Group::Server,
        since: "8.6.0",
        summary: "Commands that find the busiest keys.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[GET, HELP, RESET, START, STOP],
}];

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::ADMIN.with(Flags::NOSCRIPT),
    group: Group::Server,
    since: "8.6.0",
    tips: &["request_policy:special"],
    traits: Traits::PROXY_ASKS_LEADER,
    on_proxy: Availability::Yes,
    ..Spec::BASE
};

const COUNT: Arg = Arg::required("count", ArgKind::Integer);

const START: Command<NodeHandler> = Command::new(
    Spec {
        name: "start",
        arity: -2,
        summary: "Starts to count the time and bytes of each key.",
        args: &[
            Arg::with_token(
                "metrics",
                "METRICS",
                ArgKind::Block(&[
                    COUNT,
                    Arg::optional("cpu", "CPU", ArgKind::PureToken),
                    Arg::optional("net", "NET", ArgKind::PureToken),
                ]),
            ),
            Arg::optional("k", "COUNT", ArgKind::Integer),
            Arg::optional("seconds", "DURATION", ArgKind::Integer),
            Arg::optional("ratio", "SAMPLE", ArgKind::Integer),
            Arg::optional(
                "slots",
                "SLOTS",
                ArgKind::Block(&[COUNT, Arg::several("slot", ArgKind::Integer)]),
            ),
        ],
        ..SUBCOMMAND
    },
    |call| {
        let (activity, now_ms) = (&call.worker.node.activity, call.worker.now_ms());
        let mut session = activity.hotkeys(now_ms);
        if session.as_ref().is_some_and(HotKeys::is_active) {
            return Err(CommandError::Other("ERR hotkey tracking session already in progress"));
        }
        let options = options(call.args).map_err(CommandError::Other)?;
        *session = Some(HotKeys::start(activity, options, now_ms, cpu_ms));
        Reply::new(call.out, call.session.protocol).ok();
        Ok(Flow::Continue)
    },
);

fn cpu_ms() -> [u64; 2] {
    let time = trefoil_platform::cpu_time();
    [time.user, time.system].map(|seconds| (seconds * 1_000.0) as u64)
}

fn options(args: Args<'_>) -> Result<HotKeysOptions, &'static str> {
    let words = Vec::from_iter(args.iter().skip(2).map(<[u8]>::to_ascii_uppercase));
    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
    let number =
        |word, max, error| parse_u64(word).filter(|it| (1..=max).contains(it)).ok_or(error);
    let [b"METRICS", count, rest @ ..] = &words[..] else {
        return Err("ERR METRICS parameter is required");
    };
    let count = number(count, 2, "ERR METRICS count must be > 0 and <= 2")?;
    let (metrics, mut rest) = rest
        .split_at_checked(count as usize)
        .ok_or("ERR METRICS count does not match number of metric types provided")?;
    let (by_cpu, by_net) = match metrics {
        [b"CPU"] => (true, false),
        [b"NET"] => (false, true),
        [b"CPU", b"NET"] | [b"NET", b"CPU"] => (true, true),
        [b"CPU", b"CPU"] => return Err("ERR METRICS CPU defined more than once!"),
        [b"NET", b"NET"] => return Err("ERR METRICS NET defined more than once!"),
        _ => return Err("ERR METRICS no valid metrics passed. Supported: CPU|NET"),
    };
    let mut options = HotKeysOptions { by_cpu, by_net, count: 10, one_in: 1, ..Default::default() };
    while let [name, value, after @ ..] = rest {
        rest = after;
        match *name {
            b"COUNT" => {
                options.count = number(value, 64, "ERR COUNT must be between 1 and 64")? as usize;
            }
            b"DURATION" => {
                let error = "ERR DURATION must be between 1 and 1000000";
                options.seconds = Some(number(value, 1_000_000, error)?);
            }
            b"SAMPLE" => {
                let error = "ERR SAMPLE ratio must be positive";
                options.one_in = number(value, i32::MAX as u64, error)?;
            }
            b"SLOTS" if options.slots.is_empty() => {
                let error = "ERR SLOTS count must be between 1 and 16384";
                let count = number(value, SLOTS.into(), error)? as usize;
                let listed;
                (listed, rest) =
                    rest.split_at_checked(count).ok_or("ERR not enough slot numbers provided")?;
                options.slots = slots(listed)?;
            }
            b"SLOTS" => return Err("ERR SLOTS parameter already specified"),
            _ => return Err(SYNTAX),
        }
    }
    if rest.is_empty() { Ok(options) } else { Err(SYNTAX) }
}

const SYNTAX: &str = "ERR syntax error";

fn slots(words: &[&[u8]]) -> Result<Vec<u16>, &'static str> {
    let slot = |word: &&[u8]| u16::try_from(parse_u64(word)?).ok().filter(|slot| *slot < SLOTS);
    let slots: Option<Vec<u16>> = words.iter().map(slot).collect();
    let mut slots = slots.ok_or("ERR Invalid or out of range slot")?;
    slots.sort_unstable();
    slots.dedup();
    if slots.len() < words.len() { Err("ERR duplicate slot number") } else { Ok(slots) }
}

const STOP: Command<NodeHandler> = Command::new(
    Spec { name: "stop", summary: "Stops counting, and keeps the result.", ..SUBCOMMAND },
    |call| {
        let (now_ms, mut reply) =
            (call.worker.now_ms(), Reply::new(call.out, call.session.protocol));
        match call.worker.node.activity.hotkeys(now_ms).as_mut().filter(|it| it.is_active()) {
            Some(session) => {
                session.stop(now_ms);
                reply.ok();
            }
            None => reply.null(),
        }
        Ok(Flow::Continue)
    },
);

const RESET: Command<NodeHandler> = Command::new(
    Spec { name: "reset", summary: "Drops the result of a stopped session.", ..SUBCOMMAND },
    |call| {
        let mut session = call.worker.node.activity.hotkeys(call.worker.now_ms());
        if session.as_ref().is_some_and(HotKeys::is_active) {
            let text = "ERR hotkey tracking session in progress, stop tracking first";
            return Err(CommandError::Other(text));
        }
        *session = None;
        Reply::new(call.out, call.session.protocol).ok();
        Ok(Flow::Continue)
    },
);

const GET: Command<NodeHandler> = Command::new(
    Spec {
        name: "get",
        summary: "Returns the keys that have taken the most time and bytes.",
        complexity: "O(N) in the number of worker threads",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        ..SUBCOMMAND
    },
    get,
);

fn get(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (now_ms, mut reply) = (call.worker.now_ms(), Reply::new(call.out, call.session.protocol));
    let session = call.worker.node.activity.hotkeys(now_ms);
    let Some(session) = session.as_ref() else {
        reply.null();
        return Ok(Flow::Continue);
    };
    let (options, result) = (&session.options, session.result(now_ms));
    let totals = totals(session, &result);
    let lists = [
        (options.by_cpu, "by-cpu-time-us", Metric::Nanos, 1_000),
        (options.by_net, "by-net-bytes", Metric::Bytes, 1),
    ];
    let lists = lists.into_iter().filter(|(is_on, ..)| *is_on);
    reply.array(1);
    reply.map(3 + totals.len() + lists.clone().count());
    reply.bulk(b"tracking-active");
    reply.integer(session.is_active().into());
    reply.bulk(b"sample-ratio");
    reply.integer(options.one_in.cast_signed());
    reply.bulk(b"selected-slots");
    write_ranges(&options.slots, &mut reply);
    for (name, number) in totals {
        reply.bulk(name.as_bytes());
        reply.integer(number.cast_signed());
    }
    // The rules cannot be checked on a key that was cut.
    let caller = call.session.restricted_caller();
    let may_read = |key: &[u8]| {
        caller.as_ref().is_none_or(|it| key.len() <= NAME_BYTES_MAX && it.may_read(key))
    };
    for (_, name, metric, unit) in lists {
        let ranking = result.counts.keys.ranking(metric).into_iter();
        let keys = ranking.map(|(name, amount)| (&name[1..], amount));
        let keys = keys.filter(|(key, amount)| *amount > 0 && may_read(key));
        let keys = Vec::from_iter(keys.take(options.count));
        reply.bulk(name.as_bytes());
        reply.array(2 * keys.len());
        for (key, amount) in keys {
            reply.bulk(key);
            reply.integer(amount.div_ceil(unit).cast_signed());
        }
    }
    Ok(Flow::Continue)
}

/// The numbers that apply to the session's options, in the order of Redis.
fn totals(session: &HotKeys, result: &HotKeysResult) -> Vec<(&'static str, u64)> {
    let (options, HotKeysResult { counts, duration_ms, cpu_ms }) = (&session.options, result);
    let has_slots = !options.slots.is_empty();
    let has_sample = has_slots && options.one_in > 1;
    let costs = [counts.sampled, counts.selected, counts.total];
    let micros = costs.map(|cost| cost[Metric::Nanos as usize].div_ceil(1_000));
    let bytes = costs.map(|cost| cost[Metric::Bytes as usize]);
    let rows = [
        (has_sample, "sampled-commands-selected-slots-us", micros[0]),
        (has_slots, "all-commands-selected-slots-us", micros[1]),
        (true, "all-commands-all-slots-us", micros[2]),
        (has_sample, "net-bytes-sampled-commands-selected-slots", bytes[0]),
        (has_slots, "net-bytes-all-commands-selected-slots", bytes[1]),
        (true, "net-bytes-all-commands-all-slots", bytes[2]),
        (true, "collection-start-time-unix-ms", session.started_ms),
        (true, "collection-duration-ms", *duration_ms),
        (options.by_cpu, "total-cpu-time-user-ms", cpu_ms[0]),
        (options.by_cpu, "total-cpu-time-sys-ms", cpu_ms[1]),
        (options.by_net, "total-net-bytes", bytes[2]),
    ];
    rows.into_iter()
        .filter_map(|(applies, name, number)| applies.then_some((name, number)))
        .collect()
}

/// Writes each run of slots as its first and last one, or as its only one.
fn write_ranges(slots: &[u16], reply: &mut Reply<'_>) {
    let runs = slots.chunk_by(|one, next| one + 1 == *next);
    let mut ranges = Vec::from_iter(runs.map(|run| [run[0], run[run.len() - 1]]));
    if ranges.is_empty() {
        ranges.push([0, SLOTS - 1]);
    }
    reply.array(ranges.len());
    for range @ [first, last] in ranges {
        let ends = if first == last { &range[..1] } else { &range[..] };
        reply.array(ends.len());
        ends.iter().for_each(|slot| reply.integer((*slot).into()));
    }
}

const HELP: Command<NodeHandler> = help(explain);

fn explain(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    reply_help(
        call,
        &[
            "HOTKEYS <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
            "      [SLOTS <count> <slot> ...]",
            "    Count the time or the bytes of each key on this node. GET lists <k> keys, by",
            "    default 10. SAMPLE counts one in <ratio> commands.",
            "STOP",
            "    Stop counting, and keep the result.",
            "GET",
            "    Return the busiest keys so far.",
            "RESET",
            "    Drop the result of a stopped session.",
            "HELP",
            "    Show this help.",
        ],
    )
}
