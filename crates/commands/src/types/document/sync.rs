//! Exchanges Yjs updates with clients that have their own copy of a document.

use trefoil_document::Rules;
use trefoil_store::Kind;
use trefoil_store::txn::Txn;
use trefoil_store::types::Registered;
use trefoil_store::types::document::{Cursor, Document};
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::open::{Open, with_document};
use super::{KEY, READING, WRITING, content};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::READS;
use crate::spec::{Arg, ArgKind, Command, Flags, Spec};
use crate::types::Blocking;
use crate::wait::Wait;
use crate::words::Words;

/// The base time limit for applying an update. Each `APPLY_BYTES_PER_MS` bytes add a millisecond.
const APPLY_MS_MIN: u64 = 1_000;
const APPLY_BYTES_PER_MS: u64 = 1 << 10;

const CURSOR: Arg = Arg::optional("cursor", "CURSOR", ArgKind::String);
const DELETED: CommandError =
    CommandError::Other("DELETED the document that this cursor refers to was deleted or replaced");
const BEHIND: CommandError = CommandError::Refused(Refusal::BehindCursor);

pub(super) const APPLY: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.apply",
        arity: -3,
        summary: "Applies a Yjs update to a document.",
        complexity: "O(N) in the size of the update",
        args: &[
            KEY,
            Arg::required("update", ArgKind::String),
            Arg::optional("partial", "PARTIAL", ArgKind::PureToken),
            CURSOR,
        ],
        ..WRITING
    },
    apply,
);

fn apply(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let is_partial = call.len() > 3 && call.is(3, "PARTIAL");
    check_cursor(call, 3 + usize::from(is_partial))?;
    let has_cursor = call.len() > 4;
    let (update, now_ms) = (content(call, 2)?, call.txn.stopwatch());
    let applied = with_document(call, 1, |open| {
        if has_cursor {
            open.check_copy(|marks| marks.in_update(update))?;
        }
        open.admit_update(update)?;
        let until_ms = now_ms() + APPLY_MS_MIN + update.len() as u64 / APPLY_BYTES_PER_MS;
        let is_overdue = &|| now_ms() > until_ms;
        let rules = Rules { is_partial, may_grow: open.may_grow, is_overdue };
        open.edit(|live| live.apply(update, rules))
    })?;
    if is_partial {
        call.out.array(2);
    }
    call.out.integer(applied.update.is_some().into());
    if is_partial {
        call.out.integer(applied.is_complete.into());
    }
    Ok(())
}

pub(super) const STATE: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.state",
        arity: -2,
        summary: "Returns a document, or the part that a state vector lacks, as a Yjs update.",
        args: &[KEY, Arg::optional("vector", "", ArgKind::String), CURSOR],
        ..READING
    },
    state,
);

fn state(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let vector = (call.len() % 2 == 1).then(|| call.arg(2));
    if !check_cursor(call, 2 + usize::from(vector.is_some()))? {
        return Err(BEHIND);
    }
    let has_cursor = call.len() > 3;
    reply_with(call, |open| {
        if let Some(vector) = vector.filter(|_| has_cursor) {
            open.check_copy(|marks| marks.in_vector(vector))?;
        }
        open.run(|live| match vector {
            Some(vector) => live.state_since(vector),
            None => live.state(),
        })
    })
}

pub(super) const VECTOR: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.vector",
        arity: 2,
        summary: "Returns the Yjs state vector of a document.",
        complexity: "O(N) in the number of clients that have edited the document",
        args: &[KEY],
        ..READING
    },
    |call| reply_with(call, |open| open.run(|live| Ok(live.vector()))),
);

fn reply_with(
    call: &mut Call<'_, '_>,
    encode: impl FnOnce(&mut Open<'_, '_>) -> Result<Vec<u8>, CommandError>,
) -> Result<(), CommandError> {
    match with_document(call, 1, |open| open.exists.then(|| encode(open)).transpose())? {
        Some(bytes) => call.out.bulk(&bytes),
        None => call.out.null(),
    }
    Ok(())
}

/// Checks the option `CURSOR` at `at`, which ends the command. Returns whether the document has
/// everything that the cursor has seen.
fn check_cursor(call: &mut Call<'_, '_>, at: usize) -> Result<bool, CommandError> {
    let given = match call.len() - at {
        0 => return Ok(true),
        2 if call.is(at, "CURSOR") => parse_cursor(call.arg(at + 1))?,
        _ => return Err(CommandError::Syntax),
    };
    let key = call.key(1);
    let current = call.txn.peek_elements(&key)?.map(Document::cursor).unwrap_or_default();
    if current.continues(&given) { Ok(current.includes(&given)) } else { Err(DELETED) }
}

fn parse_cursor(text: &[u8]) -> Result<Cursor, CommandError> {
    Cursor::parse(text).ok_or(CommandError::Other("ERR invalid document cursor"))
}

pub(super) const READ: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.read",
        arity: -3,
        flags: READS.with(Flags::BLOCKING),
        summary: "Returns the Yjs updates of a document after a cursor, and can wait for them.",
        complexity: "O(N) in the size of the updates returned",
        args: &[
            KEY,
            Arg::required("cursor", ArgKind::String),
            Arg::optional("milliseconds", "BLOCK", ArgKind::Integer),
        ],
        ..READING
    },
    read_updates,
);

pub(super) const BLOCKING: Blocking = Blocking {
    timeout_at: |args| (args.len() > 4).then_some(4),
    starts_at: |_| 2..3,
    pin,
    is_ready,
    due_ms: |_, _, _| None,
};

fn read_updates(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let kind = Kind::Other(Registered::Document);
    let wait = match call.len() {
        3 => None,
        5 if call.is(3, "BLOCK") => Some(Wait::parse_ms(call.arg(4), call.txn.now_ms(), kind)?),
        _ => return Err(CommandError::Syntax),
    };
    let (key, given) = (call.key(1), call.arg(2));
    let given = (given != b"$").then(|| parse_cursor(given)).transpose()?;
    let document = call.txn.elements::<Document>(&key)?;
    let current = document.map(Document::cursor).unwrap_or_default();
    let given = given.as_ref().unwrap_or(&current);
    if !current.continues(given) {
        return Err(DELETED);
    } else if wait.is_some() && current == *given {
        call.wait = wait;
        call.out.null_array();
        return Ok(());
    }
    let chunks: Vec<_> = document.iter().flat_map(|it| it.since(given)).collect();
    call.out.array(3);
    call.out.bulk(current.to_string().as_bytes());
    call.out.integer((!current.includes(given)).into());
    call.out.array(chunks.len());
    chunks.iter().for_each(|chunk| call.out.bulk(chunk.update));
    Ok(())
}

/// `None` if the key has another type.
fn current_cursor(txn: &mut Txn<'_>, key: &[u8]) -> Option<Cursor> {
    Some(txn.peek_elements(&txn.key(key)).ok()?.map(Document::cursor).unwrap_or_default())
}

fn pin(txn: &mut Txn<'_>, args: Args<'_>) -> Words {
    let now = (args.get(2) == b"$").then(|| current_cursor(txn, args.get(1))).flatten();
    let now = now.map(|cursor| cursor.to_string());
    let cursor = now.as_ref().map_or(args.get(2), |it| it.as_bytes());
    args.iter().take(2).chain([cursor]).chain(args.iter().skip(3)).collect()
}

fn is_ready(txn: &mut Txn<'_>, args: Args<'_>, key: &[u8]) -> bool {
    current_cursor(txn, key) != Cursor::parse(args.get(2))
}
