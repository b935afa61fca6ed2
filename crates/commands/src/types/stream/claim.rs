//! XCLAIM and XAUTOCLAIM: moving pending entries to another consumer.

use trefoil_store::stream::{ConsumerGroup, Pending, Position, Stream, StreamId};
use trefoil_store::txn::StreamEditor;
use trefoil_wire::resp::Reply;

use super::{
    CONSUMER, COUNT, GROUP, IDS, KEY, NONDETERMINISTIC, START, about, clamped, ids, integer_or,
    no_key_or_group, reply, shown,
};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES_FAST;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

const MIN_IDLE: Arg = Arg::required("min-idle-time", ArgKind::String);
const JUSTID: Arg = Arg::optional("justid", "JUSTID", ArgKind::PureToken);

/// XAUTOCLAIM scans at most this many pending entries for each one that it may claim.
const SCANNED_PER_CLAIM: u64 = 10;

/// The terms on which a call claims entries.
#[derive(Default)]
struct ClaimOptions<'c> {
    group: &'c [u8],
    consumer: &'c [u8],
    now_ms: u64,
    idle_min_ms: u64,
    /// Overrides the delivery time.
    delivered_ms: Option<u64>,
    /// Overrides the delivery count.
    deliveries: Option<u64>,
    /// Also claims entries that are not pending.
    forces: bool,
    just_ids: bool,
    /// Moves the group forward to this id.
    last_id: StreamId,
}

#[derive(PartialEq)]
enum Outcome {
    Claimed,
    Skipped,
    /// The entry no longer exists, so it is no longer pending either.
    Deleted,
}

impl<'c> ClaimOptions<'c> {
    fn new(
        call: &Call<'c, '_>,
        invalid_idle: &'static str,
    ) -> Result<ClaimOptions<'c>, CommandError> {
        let idle_min_ms = clamped(integer_or(call, 4, invalid_idle)?);
        let (group, consumer, now_ms) = (call.arg(2), call.arg(3), call.txn.now_ms());
        Ok(ClaimOptions { group, consumer, now_ms, idle_min_ms, ..ClaimOptions::default() })
    }

    /// Parses the options of XCLAIM from `at` on.
    fn parse_options(&mut self, call: &Call<'_, '_>, mut at: usize) -> Result<(), CommandError> {
        while at < call.len() {
            let (option, has_value) = (at, at + 1 < call.len());
            let number =
                |error| integer_or(call, option + 1, error).map(|it| u64::try_from(it).ok());
            at += if call.is(option, "FORCE") || call.is(option, "JUSTID") { 1 } else { 2 };
            if call.is(option, "FORCE") {
                self.forces = true;
            } else if call.is(option, "JUSTID") {
                self.just_ids = true;
            } else if has_value && call.is(option, "IDLE") {
                let idle_ms = number("ERR Invalid IDLE option argument for XCLAIM")?;
                self.delivered_ms = idle_ms.and_then(|idle_ms| self.now_ms.checked_sub(idle_ms));
            } else if has_value && call.is(option, "TIME") {
                let time = number("ERR Invalid TIME option argument for XCLAIM")?;
                self.delivered_ms = time.filter(|&time| time <= self.now_ms);
            } else if has_value && call.is(option, "RETRYCOUNT") {
                self.deliveries = number("ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
            } else if has_value && call.is(option, "LASTID") {
                self.last_id = ids::exact(call.arg(option + 1))?;
            } else {
                let option = shown(call.arg(option));
                return Err(CommandError::Detailed(format!(
                    "ERR Unrecognized XCLAIM option '{option}'"
                )));
            }
        }
        Ok(())
    }

    fn apply(&self, stream: &mut StreamEditor<'_, '_>, id: StreamId) -> Outcome {
        let ClaimOptions { group, consumer, now_ms, .. } = *self;
        if stream.view().entry(id).is_none() {
            stream.drop_pending(group, id);
            return Outcome::Deleted;
        }
        let before = match stream.view().group(group).and_then(|group| group.pending(id)) {
            Some(old) if now_ms.saturating_sub(old.delivered_ms) >= self.idle_min_ms => {
                old.deliveries
            }
            None if self.forces => 1,
            _ => return Outcome::Skipped,
        };
        let counted = before.saturating_add((!self.just_ids).into()).min(i64::MAX as u64);
        let deliveries = self.deliveries.unwrap_or(counted);
        let delivered_ms = self.delivered_ms.unwrap_or(now_ms);
        stream.mark_active(group, consumer);
        stream.put_pending(group, Pending { id, consumer, delivered_ms, deliveries });
        stream.note_delivery(group, id);
        Outcome::Claimed
    }

    fn reply(
        &self,
        out: &mut Reply<'_>,
        stream: &Stream,
        claimed: &[StreamId],
    ) -> Result<(), CommandError> {
        if self.just_ids {
            reply::array(out, claimed.iter().copied(), reply::id)?;
        } else {
            reply::array(out, claimed.iter().filter_map(|&id| stream.entry(id)), reply::entry)?;
        }
        Ok(())
    }
}

/// The stream and the group that a call names.
fn existing<'t>(
    call: &'t mut Call<'_, '_>,
) -> Result<(&'t Stream, &'t ConsumerGroup), CommandError> {
    let (key, group) = (call.key(1), call.arg(2));
    let found = call.txn.stream(&key)?.and_then(|stream| Some((stream, stream.group(group)?)));
    found.ok_or_else(|| no_key_or_group(key.bytes(), group))
}

pub(super) const XCLAIM: Command<DataHandler> = Command::new(
    Spec {
        name: "xclaim",
        arity: -6,
        flags: WRITES_FAST,
        summary: "Transfers the given pending entries to a consumer.",
        complexity: "O(log(N)) for each id",
        args: &[
            KEY,
            GROUP,
            CONSUMER,
            MIN_IDLE,
            IDS,
            Arg::optional("ms", "IDLE", ArgKind::Integer),
            Arg::optional("unix-time-milliseconds", "TIME", ArgKind::UnixTime),
            Arg::optional("count", "RETRYCOUNT", ArgKind::Integer),
            Arg::optional("force", "FORCE", ArgKind::PureToken),
            JUSTID,
            Arg::optional("lastid", "LASTID", ArgKind::String),
        ],
        tips: NONDETERMINISTIC,
        conditional: Conditional::Always,
        ..about(&[KeySpec::one(1, Access::Update)])
    },
    xclaim,
);

fn xclaim(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (stream, group) = existing(call)?;
    let (last_id, entries_read) = (group.last_delivered_id(), stream.entries_read(group));
    let mut claim = ClaimOptions::new(call, "ERR Invalid min-idle-time argument for XCLAIM")?;
    let mut ids: Vec<_> = call.args.skip(5).iter().map_while(|id| ids::exact(id).ok()).collect();
    claim.parse_options(call, 5 + ids.len())?;
    call.txn.check_stream_room(call.len() as u64, claim.group.len() + claim.consumer.len())?;
    let key = call.key(1);
    let mut stream = call.txn.edit_stream(&key)?;
    if claim.last_id > last_id {
        stream.check_group_room(claim.group)?;
        stream.set_position(claim.group, Position { last_id: claim.last_id, entries_read });
    }
    stream.mark_seen(claim.group, claim.consumer);
    ids.retain(|&id| claim.apply(&mut stream, id) == Outcome::Claimed);
    claim.reply(&mut call.out, stream.view(), &ids)
}

pub(super) const XAUTOCLAIM: Command<DataHandler> = Command::new(
    Spec {
        name: "xautoclaim",
        keys: &[KeySpec::one(1, Access::Remove)],
        since: "6.2.0",
        summary: "Scans for idle pending entries and transfers them to a consumer.",
        complexity: "O(log(N)) for each entry scanned, at most 10 times COUNT",
        args: &[KEY, GROUP, CONSUMER, MIN_IDLE, START, COUNT, JUSTID],
        conditional: Conditional::Always,
        ..XCLAIM.spec
    },
    xautoclaim,
);

fn xautoclaim(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let mut claim = ClaimOptions::new(call, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = ids::start(call.arg(5))?;
    let (mut count, mut at) = (100, 6);
    while at < call.len() {
        if call.is(at, "COUNT") && at + 1 < call.len() {
            at += 1;
            let given = call.integer(at).ok().filter(|count| (1..=i64::MAX / 16).contains(count));
            count = clamped(given.ok_or(CommandError::Other("ERR COUNT must be > 0"))?);
        } else if call.is(at, "JUSTID") {
            claim.just_ids = true;
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }
    let (key, hold) = (call.key(1), call.hold);
    let (_, group) = existing(call)?;
    let scanned = group.pending_len().min(count * SCANNED_PER_CLAIM);
    hold.reads(scanned)?;
    // One more, to tell the client where to continue.
    let ids: Vec<_> =
        group.pending_from(start).take(scanned as usize + 1).map(|it| it.id).collect();
    call.txn.check_stream_room(scanned + 3, claim.group.len() + claim.consumer.len())?;
    let mut stream = call.txn.edit_stream(&key)?;
    stream.mark_seen(claim.group, claim.consumer);
    let (mut ids, mut claimed, mut deleted) = (ids.into_iter(), Vec::new(), Vec::new());
    for id in ids.by_ref().take(scanned as usize) {
        match claim.apply(&mut stream, id) {
            Outcome::Claimed => claimed.push(id),
            Outcome::Deleted => deleted.push(id),
            Outcome::Skipped => {}
        }
        if (claimed.len() + deleted.len()) as u64 == count {
            break;
        }
    }
    call.out.array(3);
    reply::id(&mut call.out, ids.next().unwrap_or_default());
    claim.reply(&mut call.out, stream.view(), &claimed)?;
    Ok(reply::array(&mut call.out, deleted.into_iter(), reply::id)?)
}
