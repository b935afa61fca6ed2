//! COMMAND GETKEYS and GETKEYSANDFLAGS.

use trefoil_commands::{Access, ArgKind, CommandError, KeySpec};
use trefoil_node::table::TABLE;
use trefoil_node::worker::{Flow, NodeCall};

pub(super) fn getkeys(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let found = find_keys(call)?;
    let args = call.args;
    let mut reply = call.reply();
    reply.array(found.len());
    for (at, _) in found {
        reply.bulk(args.get(at));
    }
    Ok(Flow::Continue)
}

pub(super) fn getkeysandflags(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let found = find_keys(call)?;
    let args = call.args;
    let mut reply = call.reply();
    reply.array(found.len());
    for (at, access) in found {
        reply.array(2);
        reply.bulk(args.get(at));
        reply.set(access.names().len());
        for name in access.names() {
            reply.simple(name);
        }
    }
    Ok(Flow::Continue)
}

/// The positions and access modes of the keys in the command that starts at argument 2.
fn find_keys(call: &NodeCall<'_>) -> Result<Vec<(usize, Access)>, CommandError> {
    let inner = call.args.skip(2);
    let entry = TABLE.resolve(inner).ok_or(CommandError::Other("ERR Invalid command specified"))?;
    let (entry, inner) = entry.unwrapped(inner);
    let skipped = call.args.len() - inner.len();
    let is_key = |keys: &&KeySpec| keys.access != Access::Channel;
    if !entry.spec.keys.iter().any(|keys| is_key(&keys)) {
        return Err(CommandError::Other("ERR The command has no key arguments"));
    }
    if !entry.spec.takes(inner.len()) {
        return Err(CommandError::Other("ERR Invalid number of arguments specified for command"));
    }
    let keys = entry.spec.keys.iter().filter(is_key);
    let mut found: Vec<(usize, Access)> =
        keys.flat_map(|keys| keys.indexes(inner).map(|at| (at + skipped, keys.access))).collect();
    // SORT uses its last STORE option.
    for arg in entry.spec.args.iter().filter(|arg| matches!(arg.kind, ArgKind::Key(_))) {
        let words: Vec<&[u8]> = inner.iter().collect();
        let is_token =
            |word: &&[u8]| !word.is_empty() && word.eq_ignore_ascii_case(arg.token.as_bytes());
        let key = words.iter().rposition(is_token).map(|at| at + 1);
        let key = key.filter(|&at| at > 2 && at < words.len());
        found.extend(key.map(|at| (at + skipped, Access::Overwrite)));
    }
    if found.is_empty() && !entry.runs_script() {
        return Err(CommandError::Other("ERR The command has no key arguments"));
    }
    Ok(found)
}
