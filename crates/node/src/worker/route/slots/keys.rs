//! The slots that a command names, and the commands that cannot be confined to them.

use trefoil_commands::Traits;
use trefoil_store::slot::slot_of;
use trefoil_wire::Args;

use crate::table::Entry;

/// How many different slots a command names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Span {
    None,
    One(u16),
    Several,
}

pub(super) fn span(mut slots: impl Iterator<Item = u16>) -> Span {
    match slots.next() {
        None => Span::None,
        Some(first) if slots.all(|slot| slot == first) => Span::One(first),
        Some(_) => Span::Several,
    }
}

/// Whether the keys of these calls are in more than one slot.
pub(in crate::worker) fn spans_slots<'a>(
    calls: impl IntoIterator<Item = (&'a Entry, Args<'a>)>,
) -> bool {
    let slots = |(entry, args): (&'a Entry, Args<'a>)| {
        entry.key_indexes(args).map(move |at| slot_of(args.get(at)))
    };
    span(calls.into_iter().flat_map(slots)) == Span::Several
}

/// The command's Redis Cluster tip on where to send it.
pub(in crate::worker) fn request_policy(entry: &Entry) -> Option<&'static str> {
    // JSON.MGET does not advertise the tip: clients that follow it take all arguments for keys.
    if entry.has(Traits::SPLITS_BY_SHARD) {
        return Some("multi_shard");
    }
    entry.spec.tips.iter().find_map(|tip| tip.strip_prefix("request_policy:"))
}

/// Whether a command can be divided by key, because no argument precedes the first key.
pub(in crate::worker) fn splits_by_key(entry: &Entry, args: Args<'_>) -> bool {
    request_policy(entry) == Some("multi_shard") && entry.key_indexes(args).next() == Some(1)
}

/// The error for a command that would silently miss other shards' keys.
pub(super) fn refusal(entry: &Entry, args: Args<'_>) -> Option<&'static str> {
    match entry.spec.name {
        "swapdb" => Some("ERR SWAPDB is not allowed in cluster mode"),
        _ if has_foreign_pattern(entry, args) => Some(
            "ERR BY and GET patterns of SORT must have the key's {tag} before their * in cluster mode",
        ),
        _ => None,
    }
}

/// Whether the command is a SORT whose BY or GET pattern can name keys of other slots.
pub(in crate::worker) fn has_foreign_pattern(entry: &Entry, args: Args<'_>) -> bool {
    if !entry.has(Traits::KEY_PATTERNS) {
        return false;
    }
    let is_foreign = |pattern: &[u8]| {
        let Some(star) = pattern.iter().position(|&byte| byte == b'*') else { return false };
        let prefix = &pattern[..star];
        let tag = prefix.iter().position(|&byte| byte == b'{').map(|open| &prefix[open + 1..]);
        let has_tag = tag.is_some_and(|tag| tag.iter().position(|&byte| byte == b'}') > Some(0));
        !has_tag || slot_of(prefix) != slot_of(args.get(1))
    };
    (3..args.len()).any(|at| {
        let option = args.get(at - 1);
        (option.eq_ignore_ascii_case(b"by") || option.eq_ignore_ascii_case(b"get"))
            && is_foreign(args.get(at))
    })
}
