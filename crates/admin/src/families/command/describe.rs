//! COMMAND INFO: name, arity, flags, keys, categories, tips, key specifications, subcommands.

use trefoil_commands::{Access, Flags, KeySpec};
use trefoil_node::acl::categories;
use trefoil_node::table::Entry;
use trefoil_wire::resp::Reply;

/// Writes the description of a command.
pub(super) fn describe(reply: &mut Reply<'_>, entry: &Entry) {
    let spec = &entry.spec;
    reply.array(10);
    reply.bulk(entry.full_name.as_bytes());
    reply.integer(i64::from(spec.arity));
    statuses(reply, spec.flags.names());
    // Clients find the keys of a wrapped command with COMMAND GETKEYS.
    let known_keys = if spec.flags.has(Flags::WRAPS) { &[] } else { spec.keys };
    let (first, last, step) = range(known_keys);
    for number in [first, last, step] {
        reply.integer(number);
    }
    let categories: Vec<String> = categories(entry).map(|name| format!("@{name}")).collect();
    statuses(reply, categories.iter().map(String::as_str));
    reply.set(spec.tips.len());
    for tip in spec.tips {
        reply.bulk(tip.as_bytes());
    }
    reply.set(known_keys.len() + spec.unknown_keys.len());
    for keys in known_keys {
        describe_keys(reply, keys);
    }
    for access in spec.unknown_keys {
        describe_unknown_keys(reply, *access);
    }
    reply.array(entry.subcommands.len());
    for subcommand in &entry.subcommands {
        describe(reply, subcommand);
    }
}

fn statuses<'a>(reply: &mut Reply<'_>, names: impl Iterator<Item = &'a str>) {
    let set = reply.begin_aggregate();
    let mut count = 0;
    for name in names {
        reply.simple(name);
        count += 1;
    }
    reply.end_set(set, count);
}

/// The legacy first key, last key and step: one range that covers all key specifications.
fn range(keys: &[KeySpec]) -> (i64, i64, i64) {
    let keys: Vec<&KeySpec> =
        keys.iter().filter(|keys| !keys.counted && keys.keyword.is_none()).collect();
    let Some(first) = keys.iter().map(|keys| keys.first).min() else { return (0, 0, 0) };
    let last = keys.iter().map(|keys| i64::from(keys.last));
    let last = if keys.iter().any(|keys| keys.last < 0) { last.min() } else { last.max() };
    let step = keys.iter().map(|keys| keys.step).max().unwrap_or(1);
    (i64::from(first), last.unwrap_or(0), i64::from(step))
}

fn describe_keys(reply: &mut Reply<'_>, keys: &KeySpec) {
    reply.map(3);
    reply.bulk(b"flags");
    statuses(reply, keys.access.names().iter().copied());
    reply.bulk(b"begin_search");
    reply.map(2);
    reply.bulk(b"type");
    if let Some((word, search_from)) = keys.keyword {
        reply.bulk(b"keyword");
        reply.bulk(b"spec");
        reply.map(2);
        reply.bulk(b"keyword");
        reply.bulk(word.as_bytes());
        reply.bulk(b"startfrom");
        reply.integer(i64::from(search_from));
    } else {
        reply.bulk(b"index");
        reply.bulk(b"spec");
        reply.map(1);
        reply.bulk(b"index");
        reply.integer(i64::from(keys.first) - i64::from(keys.counted));
    }
    reply.bulk(b"find_keys");
    reply.map(2);
    if keys.counted {
        reply.bulk(b"type");
        reply.bulk(b"keynum");
        reply.bulk(b"spec");
        reply.map(3);
        for (name, number) in [(&b"keynumidx"[..], 0), (b"firstkey", 1), (b"keystep", keys.step)] {
            reply.bulk(name);
            reply.integer(i64::from(number));
        }
        return;
    }
    reply.bulk(b"type");
    reply.bulk(b"range");
    reply.bulk(b"spec");
    reply.map(3);
    reply.bulk(b"lastkey");
    // Relative to the first key, unless it is negative and so counts from the end.
    let last = i64::from(keys.last);
    reply.integer(if last < 0 { last } else { last - i64::from(keys.first) });
    reply.bulk(b"keystep");
    reply.integer(i64::from(keys.step));
    reply.bulk(b"limit");
    // Only half of the arguments after STREAMS are keys.
    reply.integer(if matches!(keys.keyword, Some(("STREAMS", _))) { 2 } else { 0 });
}

fn describe_unknown_keys(reply: &mut Reply<'_>, access: Access) {
    reply.map(3);
    reply.bulk(b"flags");
    statuses(reply, access.names().iter().copied());
    for search in ["begin_search", "find_keys"] {
        reply.bulk(search.as_bytes());
        reply.map(2);
        reply.bulk(b"type");
        reply.bulk(b"unknown");
        reply.bulk(b"spec");
        reply.map(0);
    }
}
