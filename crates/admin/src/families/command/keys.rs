//! COMMAND GETKEYS and GETKEYSANDFLAGS.

use trefoil_commands::{Access, CommandError, Flags, KeySpec, key_accesses};
use trefoil_node::table::TABLE;
use trefoil_node::worker::{Flow, NodeCall};

const NO_KEYS: CommandError = CommandError::Other("ERR The command has no key arguments");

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
    let has_keys = entry.spec.keys.iter().any(|keys| keys.access != Access::Channel);
    if !has_keys {
        return Err(NO_KEYS);
    }
    if !entry.spec.takes(inner.len()) {
        return Err(CommandError::Other("ERR Invalid number of arguments specified for command"));
    }
    let found = key_accesses(&entry.spec, inner).map(|(at, access)| (at + skipped, access));
    let found: Vec<(usize, Access)> = found.collect();
    let is_miscounted = |keys: &KeySpec| keys.counted && keys.indexes(inner).next().is_none();
    let is_valid = !found.is_empty() && !entry.spec.keys.iter().any(is_miscounted);
    match () {
        () if is_valid || entry.runs_script() => Ok(found),
        // The wrapped command does not exist.
        () if entry.spec.flags.has(Flags::WRAPS) => Err(NO_KEYS),
        () => Err(CommandError::Other("ERR Invalid arguments specified for command")),
    }
}
