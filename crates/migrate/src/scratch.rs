//! Private keyspaces, and reading keys back out of a keyspace that nobody changes.

use std::io;

use trefoil_clock::{Hlc, Lsn};
use trefoil_commands::Hold;
use trefoil_commands::families::value_of;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::{Txn, Writer};
use trefoil_store::{KeyHasher, Keyspace, Sequencer, walk};

use crate::files::Entry;

const KEYS_PER_SCAN: usize = 1_000;

/// An empty single-leader keyspace. The seed determines the order of keys and fields.
pub(crate) fn keyspace(seed: u64) -> Keyspace {
    Keyspace::new(KeyHasher::new(seed), Sequencer::starting_after(Lsn::ZERO, Hlc::default()), 1)
}

/// Visits a key if it exists, expired or not.
pub(crate) fn with_entry<T>(
    keyspace: &Keyspace,
    db: u8,
    key: &[u8],
    visit: impl FnOnce(Entry<'_>) -> T,
) -> Option<T> {
    // A new writer's clock is 0, so nothing has expired.
    let (mut writer, hashed) = (Writer::new(0, 1), keyspace.key(key));
    let mut txn = Txn::single(keyspace, &mut writer, db, &hashed);
    let deadline = txn.peek(&hashed)?.deadline;
    let value = &value_of(&mut txn, &hashed, Hold::Long).ok()??;
    Some(visit(Entry { db, key, value, deadline }))
}

/// Visits each key once.
pub(crate) fn each_entry(
    keyspace: &Keyspace,
    mut visit: impl FnMut(Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    for db in 0..TABLES {
        let mut cursor = 0;
        loop {
            let mut keys = Vec::new();
            cursor = walk::scan(keyspace, &Writer::new(0, 1), db, cursor, KEYS_PER_SCAN, |met| {
                keys.push(met.key.to_vec());
            });
            keys.sort_unstable();
            for key in &keys {
                with_entry(keyspace, db, key, &mut visit).transpose()?;
            }
            if cursor == 0 {
                break;
            }
        }
    }
    Ok(())
}

/// The number of keys in all databases.
pub(crate) fn key_count(keyspace: &Keyspace) -> u64 {
    (0..TABLES).map(|db| keyspace.len(db)).sum()
}
