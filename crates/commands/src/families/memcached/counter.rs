//! MC.INCR and MC.DECR: unsigned 64-bit counters that wrap upward and stop at zero.

use trefoil_memcache::{Refusal, parse_counter, state};
use trefoil_store::Item;
use trefoil_store::txn::Deadline;

use super::{Details, Lifetime, UPDATE, finish, options, refuse};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::numbers::parse_i64;
use crate::properties::{Conditional, Traits};
use crate::spec::{Command, Spec};

pub(super) const INCR: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.incr",
        summary: "Adds to a memcached counter, wrapping at 64 bits (incr, ma).",
        event: "incrby",
        traits: Traits::MEMCACHED,
        conditional: Conditional::Always,
        ..UPDATE
    },
    |call| change(call, u64::wrapping_add),
);

pub(super) const DECR: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.decr",
        summary: "Subtracts from a memcached counter, stopping at zero (decr, ma).",
        event: "decrby",
        traits: Traits::MEMCACHED,
        conditional: Conditional::Always,
        ..UPDATE
    },
    |call| change(call, u64::saturating_sub),
);

fn change(call: &mut Call<'_, '_>, apply: fn(u64, u64) -> u64) -> Result<(), CommandError> {
    let (key, options) = (call.key(1), options(call, 2)?);
    let (is_merged, mut digits) = (call.txn.keyspace().is_merged(), itoa::Buffer::new());
    let current = match call.txn.peek_item(&key)? {
        None if !options.has(b'N') => return refuse(call, Refusal::NotFound),
        None => {
            let value = digits.format(options.initial).as_bytes();
            call.txn.put_item(&key, value, Item::PLAIN, Deadline::None);
            None
        }
        Some(view) => {
            let (text, item, deadline) = (view.value.bytes(), view.item, view.deadline);
            if !text.is_empty() && options.cas.is_some_and(|cas| cas != 0 && cas != view.cas()) {
                return refuse(call, Refusal::Exists);
            }
            let Some(old) = parse_counter(text) else { return refuse(call, Refusal::NotNumeric) };
            let new = apply(old, options.delta.unwrap_or(1));
            let value = digits.format(new).as_bytes();
            // Concurrent increments add up across replicas. Decrements cannot, since their sum
            // could fall below zero.
            if is_merged && new > old && i64::try_from(new).is_ok() && parse_i64(text).is_some() {
                call.txn.increase(&key, Some(((new - old) as i64).into()), value);
            } else {
                call.txn.put_item(&key, value, item, Deadline::Keep);
            }
            Some(deadline)
        }
    };
    let life = Lifetime::of(call, &options, current);
    let state = if current.is_none() { state::CREATED } else { 0 };
    finish(call, &options, life.deadline, &Details { ttl: life.ttl, idle_seconds: 0, state })
}
