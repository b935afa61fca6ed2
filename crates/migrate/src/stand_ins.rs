//! The commands that a Redis replica gets for edits that Redis has no command for, and how they
//! are applied when they return in that replica's stream.
//!
//! A script is recognized by its text, which must therefore never change.

use trefoil_commands::types::{STREAM_TRIM, spec_of};
use trefoil_commands::{
    Access, Call, CommandError, DataHandler, Events, Flags, KeySpec, Spec, parse_u64,
};
use trefoil_store::Kind;
use trefoil_store::txn::Txn;

use crate::command::Command;

type Handler = trefoil_commands::Command<DataHandler>;

/// Inserts `ARGV[2]` before index `ARGV[1]`, using a marker that the list does not contain as the
/// pivot.
pub(crate) const LIST_INSERT: &[u8] = b"local r,k,i,m=redis.call,KEYS[1],ARGV[1]+0,'\\0trefoil' \
    while r('LPOS',k,m) do m=m..'.' end \
    local old=r('LINDEX',k,i) r('LSET',k,i,m) r('LINSERT',k,'AFTER',m,old) r('LSET',k,i,ARGV[2])";
/// Removes ranges, each given as a start above 0 and a count, in descending order.
pub(crate) const LIST_REMOVE: &[u8] =
    b"local r,k,m=redis.call,KEYS[1],'\\0trefoil' local n=r('LLEN',k) \
    if #ARGV==2 and ARGV[1]+ARGV[2]>=n then return r('LTRIM',k,0,ARGV[1]-1) end \
    while r('LPOS',k,m) do m=m..'.' end \
    for a=1,#ARGV,2 do for i=ARGV[a],math.min(n,ARGV[a]+ARGV[a+1])-1 do r('LSET',k,i,m) end end \
    r('LREM',k,0,m)";

/// The indexes of a script's key and of its first argument.
const KEY_AT: usize = 3;
const ARGV_AT: usize = 4;

const EVAL: Spec = Spec {
    name: "eval",
    flags: Flags::WRITE,
    keys: &[KeySpec::one(KEY_AT as _, Access::Update)],
    ..Spec::BASE
};

const TRIM: Spec =
    Spec { arity: 5, events: Some(|_| Events { change: "", removal: "xtrim" }), ..EVAL };

static SCRIPTS: [(&[u8], Handler); 3] = [
    (LIST_INSERT, Handler::new(Spec { arity: 6, event: "linsert", ..EVAL }, insert_in_list)),
    (LIST_REMOVE, Handler::new(Spec { arity: -6, event: "lrem", ..EVAL }, remove_from_list)),
    (STREAM_TRIM, Handler::new(TRIM, trim_stream)),
];

const OUT_OF_RANGE: CommandError = CommandError::Other("ERR index out of range");

/// The handler that has the effect of an EVAL, if it runs one of these scripts.
pub(crate) fn script_handler(eval: &Command) -> Option<&'static Handler> {
    let (_, handler) = SCRIPTS.iter().find(|(text, _)| eval.arg(1) == Some(*text))?;
    eval.is(2, "1").then_some(handler)
}

fn number(word: &[u8]) -> Result<u64, CommandError> {
    parse_u64(word).ok_or(CommandError::NotInteger)
}

fn insert_in_list(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, index, value) = (call.key(KEY_AT), number(call.arg(ARGV_AT))?, call.arg(ARGV_AT + 1));
    call.txn.check_room([value.len()])?;
    let mut list = call.txn.edit_list(&key)?;
    if index > list.len() {
        return Err(OUT_OF_RANGE);
    }
    list.insert(index, value);
    Ok(())
}

fn remove_from_list(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let numbers = call.args.iter().skip(ARGV_AT).map(number).collect::<Result<Vec<_>, _>>()?;
    let (ranges, []) = numbers.as_chunks::<2>() else { return Err(CommandError::Syntax) };
    let key = call.key(KEY_AT);
    let mut list = call.txn.edit_list(&key)?;
    if ranges[0][0] >= list.len() || !ranges.is_sorted_by(|one, next| one[0] > next[0]) {
        return Err(OUT_OF_RANGE);
    }
    for &[start, count] in ranges {
        list.remove(start, count.min(list.len() - start));
    }
    Ok(())
}

fn trim_stream(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, count) = (call.key(KEY_AT), number(call.arg(ARGV_AT))?);
    let trimmed = call.txn.edit_stream(&key)?.trim(count);
    if trimmed == count { Ok(()) } else { Err(OUT_OF_RANGE) }
}

/// Applies an HSET or HDEL of one field to a value that Redis holds as a hash, such as a document.
/// Returns false for any other command or key.
pub(crate) fn edit_as_hash(txn: &mut Txn<'_>, command: &Command) -> Result<bool, CommandError> {
    let args = command.args();
    if !((args.len() == 4 && command.is(0, "hset")) || (args.len() == 3 && command.is(0, "hdel"))) {
        return Ok(false);
    }
    let key = txn.key(args.get(1));
    let Some(Kind::Other(of)) = txn.peek(&key).map(|meta| meta.kind) else { return Ok(false) };
    txn.check_room([command.bytes.len()])?;
    spec_of(of).replay_field(txn, &key, args.get(2), command.arg(3))?;
    Ok(true)
}
