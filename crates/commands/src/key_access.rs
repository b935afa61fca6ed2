//! The keys of one call, and how its options make it access them. COMMAND GETKEYSANDFLAGS reports
//! them and ACLs check them, so the two agree.

use trefoil_wire::Args;

use crate::families::sort_destination;
use crate::spec::{Access, KeySpec, Spec};

/// Returns the argument index and the access of each key of a call. Channels are not keys.
pub fn key_accesses<'a>(
    spec: &Spec,
    args: Args<'a>,
) -> impl Iterator<Item = (usize, Access)> + use<'a> {
    let keys = spec.keys.iter().filter(|keys| keys.access != Access::Channel);
    let declared = keys.flat_map(move |keys| {
        let access = access_of(keys, args);
        keys.indexes(args).map(move |at| (at, access))
    });
    // SORT's destination is the only written key that has no key specification.
    let may_store = spec.unknown_keys.contains(&Access::Overwrite);
    let stored = may_store.then(|| sort_destination(args)).flatten();
    declared.chain(stored.map(|at| (at, Access::Overwrite)))
}

fn access_of(keys: &KeySpec, args: Args<'_>) -> Access {
    match (keys.access_of, keys.access) {
        (Some(access_of), _) => access_of(args),
        // These only warn a client that searches for the keys by itself.
        (None, Access::OptionalOverwrite) => Access::Overwrite,
        (None, Access::ReadDeleteListed) => Access::ReadDelete,
        (None, access) => access,
    }
}
