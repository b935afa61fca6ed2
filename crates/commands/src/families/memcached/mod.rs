//! The `MC.*` commands, into which [`trefoil_memcache::Gateway`] translates memcached requests.
//!
//! Their options are the flags of memcached's meta protocol. A command that changes nothing
//! because its condition fails replies with the name of a [`Refusal`].

mod counter;
mod keyspace;
mod retrieve;
mod store;

use trefoil_memcache::{Options, Refusal, deadline_ms};
use trefoil_store::Value;
use trefoil_store::txn::{Deadline, ItemView};
use trefoil_wire::resp::Reply;

use super::STORES_FAST;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, Group, KeySpec, Spec};

pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &retrieve::GET,
    &retrieve::GAT,
    &retrieve::CLAIM,
    &store::SET,
    &store::CAS,
    &store::APPEND,
    &store::DEL,
    &counter::INCR,
    &counter::DECR,
    &keyspace::EXPIREALL,
    &keyspace::KEYS,
];

/// Returns the `MC.*` commands that an ACL rule for the Redis command `name` also applies to.
#[must_use]
pub fn memcached_equivalents(name: &[u8]) -> &'static [&'static str] {
    match name {
        b"get" => &["mc.get"],
        b"getex" => &["mc.gat", "mc.claim"],
        b"set" => &["mc.set", "mc.cas"],
        b"append" => &["mc.append"],
        b"del" => &["mc.del"],
        b"incrby" => &["mc.incr"],
        b"decrby" => &["mc.decr"],
        b"flushdb" => &["mc.expireall", "mc.flushat"],
        b"keys" => &["mc.keys"],
        _ => &[],
    }
}

/// Each command is its own log record, whose timestamp is the new CAS value.
const STANDALONE: Flags = Flags::NOSCRIPT.with(Flags::NO_MULTI);
/// The flags of a write that depends on the item's current state.
const CONDITIONAL: Flags = STANDALONE;

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const OPTIONS: Arg = Arg { optional: true, ..Arg::several("flag", ArgKind::String) };

const UPDATE: Spec = Spec {
    arity: -2,
    flags: STORES_FAST.with(CONDITIONAL),
    keys: &[KeySpec::one(1, Access::ReadUpdate)],
    group: Group::String,
    args: &[KEY, OPTIONS],
    ..Spec::BASE
};

#[inline]
fn options(call: &Call<'_, '_>, from: usize) -> Result<Options, CommandError> {
    Options::parse(call.args.skip(from)).map_err(|why| CommandError::Detailed(format!("ERR {why}")))
}

fn refuse(call: &mut Call<'_, '_>, refusal: Refusal) -> Result<(), CommandError> {
    call.out.simple(refusal.name());
    Ok(())
}

/// Converts an expiry time to a deadline. No item outlives a scheduled `flush_all`.
#[inline]
fn deadline(call: &mut Call<'_, '_>, expiry: i64) -> Option<u64> {
    let own = deadline_ms(expiry, call.txn.now_ms());
    match call.txn.scheduled_flush() {
        Some(flush) => Some(own.map_or(flush, |own| own.min(flush))),
        None => own,
    }
}

fn until(deadline: Option<u64>) -> Deadline {
    deadline.map_or(Deadline::None, Deadline::At)
}

/// The result of applying the flags `N`, `T`, `R` and `t` from left to right, as memcached does.
struct Lifetime {
    deadline: Option<u64>,
    /// The seconds that `t` reports; -1 for no expiry.
    ttl: i64,
    /// `R` found that the item expires soon.
    is_due: bool,
}

impl Lifetime {
    /// `current` is the item's deadline, or `None` if the item is being created.
    fn of(call: &mut Call<'_, '_>, options: &Options, current: Option<Option<u64>>) -> Lifetime {
        let now_ms = call.txn.now_ms();
        let mut life = Lifetime { deadline: current.flatten(), ttl: -1, is_due: false };
        for flag in call.args.skip(2) {
            match (flag[0], life.deadline) {
                (b'N', _) if current.is_none() => {
                    life.deadline = deadline(call, options.create_expiry);
                }
                (b'T', _) => life.deadline = deadline(call, options.expiry),
                (b'R', Some(at)) => {
                    life.is_due = Some(at) < deadline_ms(options.recache_expiry, now_ms);
                }
                (b't', Some(at)) => life.ttl = at.saturating_sub(now_ms).div_ceil(1000) as i64,
                _ => {}
            }
        }
        life
    }
}

/// The last three elements of an item reply.
struct Details {
    ttl: i64,
    idle_seconds: u64,
    /// Bits from [`trefoil_memcache::state`].
    state: u64,
}

/// Replies with the value (if `v` was given), flags, CAS value (if `c`), length and details.
fn reply_item(out: &mut Reply<'_>, view: &ItemView<'_>, options: &Options, details: &Details) {
    out.array(7);
    reply_value(out, if options.has(b'v') { view.value } else { Value::Inline(b"") });
    out.integer(view.item.flags.into());
    out.integer(if options.has(b'c') { view.cas() as i64 } else { 0 });
    out.integer(view.value.bytes().len() as i64);
    out.integer(details.ttl);
    out.integer(details.idle_seconds as i64);
    out.integer(details.state as i64);
}

#[inline]
fn reply_value(out: &mut Reply<'_>, value: Value<'_>) {
    match value {
        Value::Inline(bytes) => out.bulk(bytes),
        Value::Shared(shared) => out.bulk_shared(shared),
    }
}

/// Gives the item at argument 1 a deadline and replies with it. If the deadline has passed, the
/// client still gets the item, which is then deleted.
fn finish(
    call: &mut Call<'_, '_>,
    options: &Options,
    deadline: Option<u64>,
    details: &Details,
) -> Result<(), CommandError> {
    let key = call.key(1);
    let is_new = call.txn.peek_item(&key)?.is_some_and(|view| view.deadline != deadline);
    let has_passed = is_new && deadline.is_some_and(|at| at <= call.txn.now_ms());
    if is_new && !has_passed {
        call.txn.set_deadline(&key, deadline);
    }
    let view = call.txn.peek_item(&key)?.expect("the caller found or created the item");
    reply_item(&mut call.out, &view, options, details);
    if has_passed && deadline > Some(call.txn.expiry_ms()) {
        // The node's time may be fast, so the item is only hidden.
        call.txn.set_deadline(&key, deadline);
    } else if has_passed {
        call.txn.delete(&key);
    }
    Ok(())
}
