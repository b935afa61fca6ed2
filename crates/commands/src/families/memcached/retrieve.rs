//! MC.GET and MC.GAT: retrievals, `touch`, and the tokens for recaching.

use trefoil_memcache::{Options, Refusal, state};
use trefoil_store::Item;
use trefoil_store::txn::Deadline;

use super::{
    CONDITIONAL, Details, Lifetime, STANDALONE, UPDATE, finish, options, refuse, reply_item,
    reply_value,
};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS_FAST, STORES_FAST, WRITES_FAST};
use crate::properties::{Conditional, Traits};
use crate::spec::{Access, Command, KeySpec, Spec};

pub(super) const GET: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.get",
        flags: READS_FAST.with(STANDALONE),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns a string with its memcached attributes (get, gets, mg, me).",
        traits: Traits::MEMCACHED.with(Traits::MAY_CLAIM_TOKEN),
        ..UPDATE
    },
    get,
);

fn get(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    if call.len() == 2 {
        let Some(view) = call.txn.fetch_item(&key) else { return refuse(call, Refusal::NotFound) };
        if view.item.flags == 0 {
            reply_value(&mut call.out, view.value);
        } else {
            call.out.array(2);
            reply_value(&mut call.out, view.value);
            call.out.integer(view.item.flags.into());
        }
        return Ok(());
    }
    let options = options(call, 2)?;
    let details = plan(call, &options).map(|(details, _)| details);
    if options.has(b'T') || details.as_ref().is_some_and(|it| it.state & state::WON != 0) {
        return Err(CommandError::NeedsRecacheToken);
    }
    let view = match options.has(b'u') {
        true => call.txn.peek_item(&key).ok().flatten(),
        false => call.txn.fetch_item(&key),
    };
    let Some((view, details)) = view.zip(details) else { return refuse(call, Refusal::NotFound) };
    reply_item(&mut call.out, &view, &options, &details);
    Ok(())
}

/// Works out the reply and the item's next deadline. Returns `None` for a miss that stays one.
fn plan(call: &mut Call<'_, '_>, options: &Options) -> Option<(Details, Option<u64>)> {
    let (key, now_ms, mode) = (call.key(1), call.txn.now_ms(), call.txn.keyspace().access_mode());
    let Some(view) = call.txn.peek_item(&key).ok()? else {
        let life = options.has(b'N').then(|| Lifetime::of(call, options, None))?;
        let state = state::CREATED | state::WON;
        return Some((Details { ttl: life.ttl, idle_seconds: 0, state }, life.deadline));
    };
    let idle_seconds = if mode.is_lfu() { 0 } else { mode.idle_ms(view.access, now_ms) / 1000 };
    let (item, was_fetched, deadline) = (view.item, view.was_fetched, view.deadline);
    let life = Lifetime::of(call, options, Some(deadline));
    let wins = !item.is_claimed && (life.is_due || (item.is_stale && options.has(b'W')));
    let bit = |is_set, bit| if is_set { bit } else { 0 };
    let state = bit(was_fetched, state::FETCHED)
        | bit(item.is_stale, state::STALE)
        | bit(item.is_claimed, state::CLAIMED)
        | bit(wins, state::WON);
    Some((Details { ttl: life.ttl, idle_seconds, state }, life.deadline))
}

pub(super) const GAT: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.gat",
        flags: WRITES_FAST.with(CONDITIONAL),
        summary: "Returns a memcached item and changes its expiry (touch, gat, gats, mg).",
        traits: Traits::MEMCACHED,
        conditional: Conditional::Always,
        ..UPDATE
    },
    |call| match options(call, 2)?.has(b'N') {
        true => Err(CommandError::Syntax),
        false => update(call),
    },
);

pub(super) const CLAIM: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.claim",
        flags: STORES_FAST.with(CONDITIONAL),
        summary: "Returns a memcached item, or creates an empty one, with its recache token (mg).",
        traits: Traits::MEMCACHED,
        conditional: Conditional::Always,
        ..UPDATE
    },
    update,
);

fn update(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, options) = (call.key(1), options(call, 2)?);
    let Some((details, deadline)) = plan(call, &options) else {
        return refuse(call, Refusal::NotFound);
    };
    if details.state & state::WON != 0 {
        let current = call.txn.peek_item(&key)?.map(|it| (it.value.bytes().to_vec(), it.item));
        let (value, mut item) = current.unwrap_or((Vec::new(), Item::PLAIN));
        item.is_claimed = true;
        if details.state & state::CREATED != 0 {
            call.txn.put_item(&key, &value, item, Deadline::None);
        } else {
            call.txn.put_with_item(&key, value[..].into(), Some(item), Deadline::Keep);
        }
    }
    finish(call, &options, deadline, &details)?;
    // Rewriting the entry has cleared its mark as fetched.
    if !options.has(b'u') || details.state & state::FETCHED != 0 {
        call.txn.fetch_item(&key);
    }
    Ok(())
}
