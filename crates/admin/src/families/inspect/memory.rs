//! INSPECT MEMORY: the sizes of this node's keys, for `trefoil top`.
//!
//! It takes one short step in each turn, so other clients keep running.

use trefoil_clock::{SHARDS, Shards};
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, parse_u64};
use trefoil_node::auth::{require_call, require_on_keys};
use trefoil_node::mail::Mail;
use trefoil_node::session::Suspended;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::walk::{SizeCursor, SizeFilter, SizeWalk, SizedKey};
use trefoil_wire::resp::Reply;

use super::{CALL_MS_MAX, PREFIX, SUBCOMMAND, has_ended, prefix, require_data};

pub(super) const MEMORY: Command<NodeHandler> = Command::new(
    Spec {
        name: "memory",
        arity: -4,
        summary: "Returns this node's largest keys and a sample of the others, for `trefoil top`.",
        complexity: "O(N) in the number of keys, in steps between other commands",
        args: &[
            Arg::required("cursor", ArgKind::String),
            PREFIX,
            Arg { optional: true, ..Arg::several("partition", ArgKind::Integer) },
        ],
        ..SUBCOMMAND
    },
    memory,
);

fn memory(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    require_call(call, &[b"scan", b"0"])?;
    let allows = require_on_keys(call, &[b"memory", b"usage"])?;
    require_data(call)?;
    let (prefix, partitions) = (prefix(call)?, partitions(call)?);
    let (databases, now_ms) = (super::databases(call), call.worker.now_ms());
    let (mut walk, until_ms) = match call.session.suspended.take() {
        Some(Suspended::Sizes(walk, until_ms)) => (walk, until_ms),
        _ => {
            let cursor =
                cursor(call.args.get(2)).ok_or(CommandError::Other("ERR invalid cursor"))?;
            (Box::new(SizeWalk::starting_at(cursor)), now_ms + CALL_MS_MAX)
        }
    };
    if let Some(mut reader) = call.worker.executor.reader() {
        let filter = SizeFilter { prefix, partitions, databases, allows: &allows };
        walk.step(reader.keyspace(), reader.writer(), &filter);
        if walk.cursor().is_none() || has_ended(until_ms, now_ms) {
            write(&walk, &mut call.reply());
            return Ok(Flow::Continue);
        }
        call.worker.node.post.post(call.session.address.worker, Mail::Wake);
    }
    call.session.suspended = Some(Suspended::Sizes(walk, until_ms));
    Ok(Flow::Retry)
}

/// A cursor is `0` or `STRIPE-PLACE`.
fn cursor(text: &[u8]) -> Option<SizeCursor> {
    match &Vec::from_iter(text.splitn(2, |byte| *byte == b'-').map(parse_u64))[..] {
        [Some(0)] => Some(SizeCursor::default()),
        &[Some(stripe), Some(place)] => Some(SizeCursor { stripe, place }),
        _ => None,
    }
}

/// The partitions in the arguments, or else all that this node serves. One can move away between
/// two steps, so each step checks them.
fn partitions(call: &NodeCall<'_>) -> Result<Shards, CommandError> {
    let served = call.worker.replica.keyspace.holdings().map_or(Shards::DATA, |it| it.serves);
    let mut named = Shards::NONE;
    for word in call.args.iter().skip(4) {
        let number = parse_u64(word).filter(|it| (1..=u64::from(SHARDS)).contains(it));
        let number = number.ok_or(CommandError::Other("ERR invalid partition"))?;
        named = named.with(Shards::of_bits(1 << number));
        if !served.includes(named) {
            let text = format!("ERR this node does not store partition {number}");
            return Err(CommandError::Detailed(text));
        }
    }
    Ok(if named.is_empty() { served } else { named })
}

/// The rows are arrays, because maps would double the size of the sample.
fn write(walk: &SizeWalk, reply: &mut Reply<'_>) {
    let write_key = |reply: &mut Reply<'_>, len: usize, key: &SizedKey| {
        reply.array(len);
        reply.integer(key.db.into());
        reply.bulk(&key.name);
        reply.integer(key.bytes.cast_signed());
    };
    let cursor = walk.cursor().map_or("0".into(), |it| format!("{}-{}", it.stripe, it.place));
    reply.map(6);
    reply.bulk(b"cursor");
    reply.bulk(cursor.as_bytes());
    let numbers = [("keys", walk.keys), ("bytes", walk.bytes), ("threshold", walk.threshold())];
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number.cast_signed());
    }
    reply.bulk(b"largest");
    reply.array(walk.largest().len());
    for key in walk.largest() {
        write_key(reply, 4, key);
        reply.bulk(key.kind.as_bytes());
    }
    reply.bulk(b"sample");
    reply.array(walk.sample().len());
    walk.sample().for_each(|key| write_key(reply, 3, key));
}
