//! String commands.

mod compare;
mod counters;
mod get;
mod increx;
mod lcs;
mod multi;
mod ranges;
mod set;

use std::sync::Arc;

use trefoil_store::Value;
use trefoil_store::txn::{Deadline, NewString, StringView, Txn};
use trefoil_store::{Key, SHARED_LEN_MIN};
use trefoil_wire::resp::Reply;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::spec::Command;

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &get::GET,
    &get::GETDEL,
    &get::GETEX,
    &get::STRLEN,
    &get::DELIFEQ,
    &compare::DELEX,
    &compare::DIGEST,
    &set::SET,
    &set::SETNX,
    &set::SETEX,
    &set::PSETEX,
    &set::GETSET,
    &multi::MGET,
    &multi::MSET,
    &multi::MSETEX,
    &multi::MSETNX,
    &counters::INCR,
    &counters::DECR,
    &counters::INCRBY,
    &counters::DECRBY,
    &counters::INCRBYFLOAT,
    &increx::INCREX,
    &ranges::APPEND,
    &ranges::GETRANGE,
    &ranges::SUBSTR,
    &ranges::SETRANGE,
    &lcs::LCS,
];

/// Replies with a string or null. A large string is referenced instead of copied.
#[inline]
fn reply_string(out: &mut Reply<'_>, view: Option<StringView<'_>>) {
    match view {
        None => out.null(),
        Some(view) => match view.shared() {
            Some(shared) => out.bulk_shared(shared),
            None => out.bulk(view.bytes()),
        },
    }
}

/// Stores a string. If its deadline has already passed, the key is deleted instead.
#[inline]
fn store(txn: &mut Txn<'_>, key: &Key<'_>, value: &[u8], deadline: Deadline) {
    match deadline {
        Deadline::At(moment) if moment <= txn.expiry_ms() => txn.delete(key),
        _ => txn.put(key, value.into(), deadline),
    };
}

/// Like [`store`], for a command that writes only because the key does not exist.
fn grant(txn: &mut Txn<'_>, key: &Key<'_>, value: &[u8], deadline: Deadline) {
    txn.granting(|txn| store(txn, key, value, deadline));
    txn.note_granted(key, value);
}

/// Stores a string that a command has assembled. OBJECT ENCODING reports it as `raw`.
pub(super) fn store_built(txn: &mut Txn<'_>, key: &Key<'_>, bytes: Vec<u8>, deadline: Deadline) {
    if bytes.len() < SHARED_LEN_MIN {
        txn.put(key, NewString { value: Value::Inline(&bytes), raw: true }, deadline);
    } else {
        let value = Value::Shared(&Arc::new(bytes));
        txn.put(key, NewString { value, raw: true }, deadline);
    }
}

/// Refuses a string that would grow beyond `proto-max-bulk-len`.
pub(super) fn check_len(call: &Call<'_, '_>, len: Option<usize>) -> Result<(), CommandError> {
    match len {
        Some(len) if len <= call.string_len_max => Ok(()),
        _ => Err(CommandError::TooLong),
    }
}
