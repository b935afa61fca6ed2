//! XACK and XPENDING.

use trefoil_store::stream::{ConsumerGroup, Pending, StreamId};
use trefoil_wire::resp::Reply;

use super::{
    CONSUMER, END, GROUP, IDS, KEY, NONDETERMINISTIC, START, about, clamped, ids, no_key_or_group,
    reply,
};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{READS, WRITES_FAST};
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const XACK: Command<DataHandler> = Command::new(
    Spec {
        name: "xack",
        arity: -4,
        flags: WRITES_FAST,
        summary: "Acknowledges pending entries of a consumer group.",
        complexity: "O(log(N)) for each id",
        args: &[KEY, GROUP, IDS],
        ..about(&[KeySpec::one(1, Access::Update)])
    },
    xack,
);

fn xack(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, group) = (call.key(1), call.arg(2));
    call.txn.check_stream_room(call.len() as u64, group.len())?;
    let mut stream = call.txn.edit_stream(&key)?;
    let count = match stream.view().group(group) {
        Some(_) => stream.acknowledge(group, &ids::all(call.args.skip(3))?),
        None => 0,
    };
    call.out.integer(count as i64);
    Ok(())
}

pub(super) const XPENDING: Command<DataHandler> = Command::new(
    Spec {
        name: "xpending",
        arity: -3,
        flags: READS,
        summary: "Summarizes or lists the pending entries of a consumer group.",
        complexity: "O(N) in the number of pending entries scanned, or of consumers for the summary",
        args: &[
            KEY,
            GROUP,
            Arg::optional(
                "filters",
                "",
                ArgKind::Block(&[
                    Arg::optional("min-idle-time", "IDLE", ArgKind::Integer),
                    START,
                    END,
                    Arg::required("count", ArgKind::Integer),
                    Arg { optional: true, ..CONSUMER },
                ]),
            ),
        ],
        tips: NONDETERMINISTIC,
        ..about(&[KeySpec::one(1, Access::Read)])
    },
    xpending,
);

struct Filter<'c> {
    idle_min_ms: u64,
    count: u64,
    start: StreamId,
    end: StreamId,
    consumer: Option<&'c [u8]>,
}

impl<'c> Filter<'c> {
    fn parse(call: &Call<'c, '_>) -> Result<Filter<'c>, CommandError> {
        if !(6..=9).contains(&call.len()) {
            return Err(CommandError::Syntax);
        }
        let (idle_min_ms, at) =
            if call.is(3, "IDLE") { (clamped(call.integer(4)?), 5) } else { (0, 3) };
        if call.len() < at + 3 {
            return Err(CommandError::Syntax);
        }
        Ok(Filter {
            idle_min_ms,
            count: clamped(call.integer(at + 2)?),
            start: ids::start(call.arg(at))?,
            end: ids::end(call.arg(at + 1))?,
            consumer: call.args.iter().nth(at + 3),
        })
    }
}

fn xpending(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let filter = (call.len() > 3).then(|| Filter::parse(call)).transpose()?;
    let (key, name, now_ms) = (call.key(1), call.arg(2), call.txn.now_ms());
    let group = call.txn.stream(&key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_key_or_group(key.bytes(), name))?;
    let Some(Filter { idle_min_ms, count, start, end, consumer }) = filter else {
        return reply_summary(&mut call.out, group);
    };
    call.hold.reads(group.pending_len().min(if idle_min_ms == 0 { count } else { u64::MAX }))?;
    let candidates: &mut dyn Iterator<Item = Pending<'_>> = match consumer {
        Some(consumer) => &mut group.pending_of(consumer, start),
        None => &mut group.pending_from(start),
    };
    let idle_ms = |pending: &Pending<'_>| now_ms.saturating_sub(pending.delivered_ms);
    let listed = candidates.take_while(|it| it.id <= end).filter(|it| idle_ms(it) >= idle_min_ms);
    reply::array(&mut call.out, listed.take(count as usize), |out, pending| {
        out.array(4);
        reply::id(out, pending.id);
        out.bulk(pending.consumer);
        out.integer(idle_ms(&pending) as i64);
        out.integer(pending.deliveries as i64);
    })?;
    Ok(())
}

fn reply_summary(out: &mut Reply<'_>, group: &ConsumerGroup) -> Result<(), CommandError> {
    out.array(4);
    out.integer(group.pending_len() as i64);
    let Some((first, last)) = group.pending_bounds() else {
        out.null();
        out.null();
        out.null_array();
        return Ok(());
    };
    reply::id(out, first);
    reply::id(out, last);
    let owners = group.consumers().filter(|(_, consumer)| consumer.pending_len() > 0);
    reply::array(out, owners, |out, (name, consumer)| {
        out.array(2);
        out.bulk(name);
        out.bulk_integer(consumer.pending_len() as i64);
    })?;
    Ok(())
}
