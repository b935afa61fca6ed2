//! Fast path for the most common merge: a remote write of a whole string whose writer had seen all
//! of the key's unstable writes.
//!
//! Every replica has seen the stable ones, so nothing is concurrent. The value is stored as is, and
//! its metadata is deferred as for a local write.

use crate::crdt::WriteDetails;
use crate::keyspace::Keyspace;
use crate::record::{Effect, EventNames};
use crate::txn::{Deadline, Outcome, Txn, Writer};

use super::Foreign;

/// Merges the record if the fast path applies. Otherwise returns `None` and changes nothing.
pub(super) fn take_over(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign @ &Foreign { dot, clock, .. }: &Foreign<'_>,
    (effect, rest): (&Effect<'_>, &[u8]),
    report: &mut dyn FnMut(&Writer),
) -> Option<Outcome> {
    let &Effect::PutString { table, key, value, deadline, item, .. } = effect else { return None };
    let key = keyspace.key(key);
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::single_in_table(keyspace, writer, table, &key);
    let mut keys = crdt.keys(table, key.stripe());
    if !EventNames::is_at_most(rest) || !keys.may_defer(key.bytes(), clock) {
        return None;
    }
    txn.begin_merged(crdt, foreign);
    txn.put_with_item(&key, value.into(), item, deadline.map_or(Deadline::None, Deadline::At));
    keys.defer(dot, effect, WriteDetails::default());
    drop(keys);
    Some(txn.commit_and_report(report))
}
