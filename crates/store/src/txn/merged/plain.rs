//! What is merged most: a whole string that another region has written having seen all that is recent of the key here.
//!
//! What is not recent everybody has seen. So the value is taken over as it is, and who wrote it is put off, as for what this
//! region writes itself.

use crate::keyspace::Keyspace;
use crate::record::{DecodeError, Effect};
use crate::txn::{Deadline, Outcome, Txn, Writer};

use super::Foreign;

/// Merges a record if it is one of these. None: it is not, and nothing was done.
pub(super) fn take_over(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign @ &Foreign { dot, clock, effects }: &Foreign<'_>,
) -> Result<Option<Outcome>, DecodeError> {
    let mut behind = effects;
    let effect = Effect::decode(&mut behind)?;
    let Effect::PutString { table, key, value, deadline, item, .. } = effect else {
        return Ok(None);
    };
    let key = keyspace.key(key);
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::single_in_table(keyspace, writer, table, &key);
    let mut keys = crdt.keys(table, key.stripe());
    if !behind.is_empty() || !keys.may_defer(key.bytes(), clock) {
        return Ok(None);
    }
    txn.begin_merged(crdt, foreign);
    txn.put_with_item(&key, value.into(), item, deadline.map_or(Deadline::None, Deadline::At));
    keys.defer(dot, &effect, false);
    drop(keys);
    Ok(Some(txn.commit()))
}
