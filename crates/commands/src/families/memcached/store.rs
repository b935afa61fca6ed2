//! MC.SET, MC.CAS, MC.APPEND and MC.DEL: storing, replacing and invalidating items.

use trefoil_memcache::{Options, Refusal};
use trefoil_store::Item;
use trefoil_store::crdt::EDITED_LEN_MIN;
use trefoil_store::txn::Deadline;

use super::{CONDITIONAL, KEY, OPTIONS, STANDALONE, UPDATE, deadline, options, refuse, until};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{STORES, WRITES};
use crate::properties::{Conditional, Traits};
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

const VALUE: Arg = Arg::required("value", ArgKind::String);

pub(super) const SET: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.set",
        arity: -3,
        flags: STORES.with(STANDALONE),
        keys: &[KeySpec::one(1, Access::Overwrite)],
        summary: "Stores a memcached item (set, ms).",
        args: &[KEY, VALUE, OPTIONS],
        traits: Traits::MEMCACHED.with(Traits::DELETES_IF_REFUSED),
        writes: Writes::BLIND,
        ..UPDATE
    },
    |call| overwrite(call, &options(call, 3)?),
);

#[inline]
fn overwrite(call: &mut Call<'_, '_>, options: &Options) -> Result<(), CommandError> {
    let deadline = until(deadline(call, options.expiry));
    put(call, options, call.arg(2), Item::with_flags(options.flags), deadline)
}

/// Stores an item, and replies with OK or, after the option `c`, with the new CAS value.
#[inline]
fn put(
    call: &mut Call<'_, '_>,
    options: &Options,
    value: &[u8],
    item: Item,
    deadline: Deadline,
) -> Result<(), CommandError> {
    let key = call.key(1);
    call.txn.check_room([key.bytes().len() + value.len()])?;
    let cas = call.txn.put_item(&key, value, item, deadline);
    if matches!(deadline, Deadline::At(at) if at <= call.txn.expiry_ms()) {
        call.txn.expire(&key);
    }
    reply_stored(call, options, cas);
    Ok(())
}

#[inline]
fn reply_stored(call: &mut Call<'_, '_>, options: &Options, cas: u64) {
    match options.has(b'c') {
        true => call.out.integer(cas as i64),
        false => call.out.ok(),
    }
}

pub(super) const CAS: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.cas",
        arity: -3,
        flags: STORES.with(CONDITIONAL),
        summary: "Stores a memcached item if a condition holds (add, replace, cas, ms).",
        args: &[KEY, VALUE, OPTIONS],
        traits: Traits::MEMCACHED,
        conditional: Conditional::Always,
        ..UPDATE
    },
    store_if,
);

fn store_if(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, options) = (call.key(1), options(call, 3)?);
    if options.mode == Some(b'E') {
        if call.txn.touch_key(&key) {
            return refuse(call, Refusal::NotStored);
        }
        overwrite(call, &options)?;
        call.txn.note_granted(&key, call.arg(2));
        return Ok(());
    }
    let (view, expected) = match (call.txn.peek_item(&key)?, options.cas) {
        (Some(view), Some(expected)) => (view, expected),
        (Some(_), None) => return overwrite(call, &options),
        (None, Some(_)) => return refuse(call, Refusal::NotFound),
        (None, None) => return refuse(call, Refusal::NotStored),
    };
    let (current, mut item) = (view.cas(), view.item);
    if expected == current {
        overwrite(call, &options)
    } else if (1..current).contains(&expected) && options.has(b'I') {
        item.flags = options.flags;
        item.is_stale = true;
        put(call, &options, call.arg(2), item, Deadline::Keep)
    } else {
        refuse(call, Refusal::Exists)
    }
}

pub(super) const APPEND: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.append",
        arity: -4,
        summary: "Extends a memcached item at either end (append, prepend, ms).",
        complexity: "O(N) in the length of the result",
        args: &[KEY, VALUE, Arg::required("max-length", ArgKind::Integer), OPTIONS],
        event: "append",
        traits: Traits::MEMCACHED,
        conditional: Conditional::Always,
        ..UPDATE
    },
    append,
);

fn append(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, added, options) = (call.key(1), call.arg(2), options(call, 4)?);
    let len_max = call.unsigned(3)?.min(call.string_len_max as u64);
    let Some(view) = call.txn.peek_item(&key)? else { return refuse(call, Refusal::NotStored) };
    let (old, item) = (view.value.bytes(), Item::with_flags(view.item.flags));
    if options.cas.is_some_and(|cas| cas != 0 && cas != view.cas()) {
        return refuse(call, Refusal::Exists);
    }
    if (old.len() + added.len()) as u64 > len_max {
        return refuse(call, Refusal::NotStored);
    }
    let (prepends, len) = (options.mode == Some(b'P'), old.len() + added.len());
    if !prepends && old.len() >= EDITED_LEN_MIN {
        call.txn.check_room([key.bytes().len() + added.len()])?;
        call.txn.reserve_string(&key, len)?;
        let cas = call.txn.append_item(&key, added, item);
        reply_stored(call, &options, cas);
        return Ok(());
    }
    // The whole value is built, stored and logged again.
    let mut budget = call.txn.request_budget(len as u64, 1);
    budget.add_bytes(len as u64);
    call.txn.reserve(budget)?;
    let old = call.txn.peek_string(&key)?.map_or(&[][..], |view| view.bytes());
    let value = if prepends { [added, old] } else { [old, added] }.concat();
    put(call, &options, &value, item, Deadline::Keep)
}

pub(super) const DEL: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.del",
        flags: WRITES.with(CONDITIONAL),
        group: Group::Generic,
        summary: "Deletes a memcached item if its CAS value matches, or marks it stale (md).",
        traits: Traits::MEMCACHED,
        conditional: Conditional::Always,
        ..UPDATE
    },
    delete,
);

fn delete(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, options) = (call.key(1), options(call, 2)?);
    let Some(view) = call.txn.peek_item(&key)? else { return refuse(call, Refusal::NotFound) };
    if options.cas.is_some_and(|cas| cas != view.cas()) {
        return refuse(call, Refusal::Exists);
    }
    if !options.has(b'I') {
        call.txn.delete(&key);
        call.out.ok();
        return Ok(());
    }
    let (value, mut item) = (view.value.bytes().to_vec(), Item::with_flags(view.item.flags));
    item.is_stale = true;
    let deadline = match options.has(b'T') {
        true => until(deadline(call, options.expiry)),
        false => Deadline::Keep,
    };
    put(call, &options, &value, item, deadline)
}
