//! XADD and XSETID.

use trefoil_store::reservation;
use trefoil_store::stream::{Counters, StreamId};
use trefoil_wire::Args;

use super::idempotent::{self, Message};
use super::trim::{TRIM, Trim};
use super::{KEY, NONDETERMINISTIC, about, ids, references, reply, unsigned_or};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::STORES_FAST;
use crate::numbers::parse_u64;
use crate::properties::{Conditional, Traits};
use crate::spec::{Access, Arg, ArgKind, Command, Events, KeySpec, Spec};

pub(super) const EXHAUSTED: CommandError = CommandError::Other(
    "ERR The stream has exhausted the last possible ID, unable to add more items",
);
const NOT_ASCENDING: CommandError = CommandError::Other(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
);
const REPEATED_IDMP: CommandError =
    CommandError::Other("ERR syntax error, IDMP/IDMPAUTO specified multiple times");
const IDMP_WITH_ID: CommandError =
    CommandError::Other("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");

pub(super) const XADD: Command<DataHandler> = Command::new(
    Spec {
        name: "xadd",
        events: Some(|_| Events::removing("xtrim")),
        arity: -5,
        flags: STORES_FAST,
        summary: "Appends an entry to a stream, and optionally trims the stream.",
        complexity: "O(1), plus O(N) in the number of entries trimmed",
        args: &[
            KEY,
            Arg::optional("nomkstream", "NOMKSTREAM", ArgKind::PureToken),
            references::OPTION,
            idempotent::OPTION,
            Arg { optional: true, ..TRIM },
            Arg::required(
                "id-selector",
                ArgKind::OneOf(&[Arg::word("auto-id", "*"), Arg::required("id", ArgKind::String)]),
            ),
            Arg::several(
                "data",
                ArgKind::Block(&[
                    Arg::required("field", ArgKind::String),
                    Arg::required("value", ArgKind::String),
                ]),
            ),
        ],
        tips: NONDETERMINISTIC,
        traits: Traits::IDEMPOTENCE_KEY,
        // Readers follow a stream by id, so one node has to assign the ids.
        conditional: Conditional::WeakWithout { first: 2, options: &["idmp", "idmpauto"] },
        ..about(&[KeySpec::one(1, Access::Update)])
    },
    xadd,
);

/// The id argument of XADD.
#[derive(Clone, Copy, PartialEq)]
enum NewId {
    Generated,
    InMillisecond(u64),
    Explicit(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<NewId, CommandError> {
        match text {
            b"*" => Ok(NewId::Generated),
            [ms @ .., b'-', b'*'] => parse_u64(ms).map(NewId::InMillisecond).ok_or(ids::INVALID),
            _ => ids::exact(text).map(NewId::Explicit),
        }
    }
}

/// The arguments of XADD.
struct Request<'a> {
    trim: Trim,
    creates: bool,
    wanted: NewId,
    /// The fields and their values.
    words: Args<'a>,
    /// With IDMP, the key that remembers the message.
    reply_key: Option<Vec<u8>>,
}

fn parse<'a>(call: &Call<'a, '_>) -> Result<Request<'a>, CommandError> {
    let (mut trim, mut creates, mut wanted, mut at) = (Trim::default(), true, None, 2);
    let mut message = None;
    while wanted.is_none() && at < call.len() {
        if let Some(next) = trim.parse_option(call, at)? {
            at = next;
            continue;
        }
        if let Some((parsed, next)) = Message::parse(call, at)? {
            if message.replace(parsed).is_some() {
                return Err(REPEATED_IDMP);
            }
            at = next;
            continue;
        }
        if call.is(at, "NOMKSTREAM") {
            creates = false;
        } else {
            wanted = Some(NewId::parse(call.arg(at))?);
        }
        at += 1;
    }
    trim.validate()?;
    let words = call.args.skip(at);
    let wanted = wanted.filter(|_| !words.is_empty() && words.len().is_multiple_of(2));
    let wanted = wanted.ok_or(CommandError::WrongArity("xadd"))?;
    if wanted == NewId::Explicit(StreamId::MIN) {
        return Err(CommandError::Other("ERR The ID specified in XADD must be greater than 0-0"));
    }
    if message.is_some() && wanted != NewId::Generated {
        return Err(IDMP_WITH_ID);
    }
    let reply_key = message.map(|message| message.reply_key(call.arg(1), words));
    Ok(Request { trim, creates, wanted, words, reply_key })
}

/// Whether an XADD may have an [`idempotence_key`], which takes much longer to find out.
#[must_use]
pub fn may_be_idempotent(args: Args<'_>) -> bool {
    args.iter().skip(2).any(|arg| arg.get(..4).is_some_and(|it| it.eq_ignore_ascii_case(b"IDMP")))
}

/// The key that remembers the message of a valid XADD IDMP, and for how many milliseconds.
#[must_use]
pub fn idempotence_key(call: &Call<'_, '_>) -> Option<(Vec<u8>, u64)> {
    Some((parse(call).ok()?.reply_key?, idempotent::duration_ms(call.txn)))
}

fn xadd(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let Request { trim, creates, wanted, words, reply_key } = parse(call)?;
    let key = call.key(1);
    if let Some(reply_key) = &reply_key {
        if let Some(id) = idempotent::earlier_entry(call.txn, &key, reply_key) {
            reply::id(&mut call.out, id);
            return Ok(());
        }
        if reservation::is_lost(call.txn, reply_key) {
            return Err(CommandError::IN_DOUBT);
        }
    }
    let mut stream = call.txn.edit_stream(&key)?;
    if !creates && !stream.exists() {
        call.out.null();
        return Ok(());
    }
    let last_id = || stream.view().counters().last_id;
    let id = match wanted {
        NewId::Generated => stream.next_id().ok_or(EXHAUSTED)?,
        _ if last_id() == StreamId::MAX => return Err(EXHAUSTED),
        NewId::InMillisecond(ms) => stream.next_id_in(ms).ok_or(NOT_ASCENDING)?,
        NewId::Explicit(id) if id > last_id() => id,
        NewId::Explicit(_) => return Err(NOT_ASCENDING),
    };
    let plan = trim.plan(&stream, Some(id), call.hold)?;
    stream.add(id, (0..words.len() / 2).map(|at| (words.get(2 * at), words.get(2 * at + 1))));
    plan.apply(&mut stream);
    drop(stream);
    if let Some(reply_key) = reply_key {
        idempotent::remember(call.txn, &reply_key, id);
    }
    reply::id(&mut call.out, id);
    Ok(())
}

pub(super) const XSETID: Command<DataHandler> = Command::new(
    Spec {
        name: "xsetid",
        event: "xsetid",
        arity: -3,
        flags: STORES_FAST,
        summary: "Sets the last id and the counters of a stream.",
        args: &[
            KEY,
            Arg::required("last-id", ArgKind::String),
            Arg::optional("entries-added", "ENTRIESADDED", ArgKind::Integer),
            Arg::optional("max-deleted-id", "MAXDELETEDID", ArgKind::String),
        ],
        ..about(&[KeySpec::one(1, Access::Update)])
    },
    xsetid,
);

fn xsetid(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let too_small = |than: &str| {
        Err(CommandError::Detailed(format!(
            "ERR The ID specified in XSETID is smaller than {than}"
        )))
    };
    let last_id = ids::exact(call.arg(2))?;
    let (mut added, mut max_deleted_id) = (None, None);
    for at in (4..=call.len()).step_by(2) {
        if at < call.len() && call.is(at - 1, "ENTRIESADDED") {
            added = Some(unsigned_or(call, at, "ERR entries_added must be positive")?);
        } else if at < call.len() && call.is(at - 1, "MAXDELETEDID") {
            max_deleted_id = Some(ids::exact(call.arg(at))?).filter(|&id| id != StreamId::MIN);
            if max_deleted_id > Some(last_id) {
                return too_small("the provided max_deleted_entry_id");
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let key = call.key(1);
    let mut stream = call.txn.edit_stream(&key)?;
    let old = stream.view().counters();
    if !stream.exists() {
        return Err(CommandError::NoSuchKey);
    }
    if last_id < old.max_deleted_id {
        return too_small("current max_deleted_entry_id");
    }
    if Some(last_id) < stream.view().last_entry_id() {
        return too_small("the target stream top item");
    }
    if added.is_some_and(|added| added < stream.view().len()) {
        return Err(CommandError::Other(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let added = added.unwrap_or(old.added);
    let max_deleted_id = max_deleted_id.unwrap_or(old.max_deleted_id);
    if !stream.set_counters(Counters { last_id, added, max_deleted_id, ..old }) {
        return Err(CommandError::Other(
            "ERR XSETID cannot lower an id or a counter in multi-leader or leaderless mode; XINFO STREAM shows the current values",
        ));
    }
    call.out.ok();
    Ok(())
}
