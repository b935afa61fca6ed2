//! MC.EXPIREALL and MC.KEYS: a delayed `flush_all`, and the listings of items.

use trefoil_memcache::deadline_ms;
use trefoil_store::txn::ItemView;

use super::STANDALONE;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, WRITES};
use crate::properties::Traits;
use crate::spec::{Arg, ArgKind, Command, Flags, Spec};

const ALL_KEYS: Flags = STANDALONE.with(Flags::EXCLUSIVE).with(Flags::DANGEROUS);

pub(super) const EXPIREALL: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.expireall",
        arity: 2,
        flags: WRITES.with(ALL_KEYS),
        summary: "Makes every key of the database expire by a given time (flush_all with a delay).",
        complexity: "O(N) in the number of keys of the database",
        args: &[Arg::required("exptime", ArgKind::Integer)],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        traits: Traits::MEMCACHED,
        ..Spec::BASE
    },
    expire_all,
);

/// Deadlines replicate and survive restarts like any write. A timer would not: a node that was
/// down when it was due could later delete newer items.
fn expire_all(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let deadline = deadline_ms(call.integer(1)?, call.txn.now_ms()).unwrap_or(0);
    let mut names: Vec<Box<[u8]>> = Vec::new();
    call.txn.each_key(|visited| {
        if visited.deadline.is_none_or(|own| own > deadline) {
            names.push(visited.key.into());
        }
    });
    call.txn.check_room(names.iter().map(|name| name.len()))?;
    call.txn.count_as_flush();
    for name in &names {
        call.txn.set_deadline(&call.txn.key(name), Some(deadline));
        call.txn.let_go();
    }
    call.out.ok();
    Ok(())
}

pub(super) const KEYS: Command<DataHandler> = Command::new(
    Spec {
        name: "mc.keys",
        arity: 3,
        flags: READS.with(ALL_KEYS),
        summary: "Lists this node's strings as text (stats cachedump, lru_crawler metadump).",
        complexity: "O(N) in the number of keys of the database",
        args: &[
            Arg::required(
                "style",
                ArgKind::OneOf(&[
                    Arg::word("cachedump", "CACHEDUMP"),
                    Arg::word("metadump", "METADUMP"),
                ]),
            ),
            Arg::required("limit", ArgKind::Integer),
        ],
        traits: Traits::MEMCACHED,
        ..Spec::BASE
    },
    list,
);

fn list(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (is_detailed, limit) = (call.is(1, "METADUMP"), call.unsigned(2)?);
    if !is_detailed && !call.is(1, "CACHEDUMP") {
        return Err(CommandError::Syntax);
    }
    let mut names: Vec<Box<[u8]>> = Vec::new();
    call.txn.each_key(|visited| {
        // A cachedump has no escapes, so a key with a space or a newline would corrupt it.
        let is_printable = is_detailed || visited.key.iter().all(|&byte| byte > b' ');
        if is_printable && (limit == 0 || (names.len() as u64) < limit) {
            names.push(visited.key.into());
        }
    });
    let (now_ms, mode, mut text) =
        (call.txn.now_ms(), call.txn.keyspace().access_mode(), Vec::new());
    for name in &names {
        call.txn.let_go();
        let Ok(Some(view)) = call.txn.peek_item(&call.txn.key(name)) else { continue };
        if is_detailed {
            let idle_ms = if mode.is_lfu() { 0 } else { mode.idle_ms(view.access, now_ms) };
            put_metadump_line(&mut text, name, &view, now_ms.saturating_sub(idle_ms) / 1000);
        } else {
            let (len, expiry) = (view.value.bytes().len(), view.deadline.unwrap_or(0) / 1000);
            text.extend(
                [b"ITEM ", &name[..], format!(" [{len} b; {expiry} s]\r\n").as_bytes()].concat(),
            );
        }
    }
    call.out.bulk_shared(&text.into());
    Ok(())
}

fn put_metadump_line(out: &mut Vec<u8>, key: &[u8], view: &ItemView<'_>, used_at: u64) {
    out.extend(b"key=");
    for &byte in key {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => out.push(byte),
            false => out.extend(format!("%{byte:02X}").bytes()),
        }
    }
    let expiry = view.deadline.map_or(-1, |at| (at / 1000) as i64);
    let (cas, len) = (view.cas(), view.value.bytes().len());
    let fetch = if view.was_fetched { "yes" } else { "no" };
    out.extend(
        format!(" exp={expiry} la={used_at} cas={cas} fetch={fetch} cls=1 size={len}\n").bytes(),
    );
}
