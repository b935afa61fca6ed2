//! Reads keys at a restore point as DUMP payloads, and compares them with a live cluster's.
//!
//! Keys go back through RESTORE, so they are replicated, routed and authorized like any write.

use std::collections::BTreeSet;

use trefoil_commands::rdb::{self, Value};
use trefoil_commands::{dumped, glob_match};
pub use trefoil_replica::single_leader::diverged::Verdict;
use trefoil_replica::single_leader::diverged::quoted_part;
use trefoil_store::Keyspace;
use trefoil_store::record::codec::TABLES;
use trefoil_store::slot::SLOTS;
use trefoil_store::txn::{Txn, Writer};
use trefoil_store::walk::visit_slot;

use crate::error::{Error, Result};
use crate::restore::{Restore, Restored};

const BATCH_KEYS: usize = 500;
const BATCH_BYTES: usize = 1 << 20;

/// A key as it was at the restore point.
#[derive(Debug)]
pub struct OldKey {
    /// The key's name.
    pub name: Vec<u8>,
    /// The value, as DUMP returns it.
    pub payload: Vec<u8>,
    /// The expiry time in Unix milliseconds.
    pub deadline: Option<u64>,
}

impl OldKey {
    /// The database and the quoted name, as `trefoil diverged show` prints them.
    #[must_use]
    pub fn label(&self, db: u8) -> String {
        format!("[{db}] {}", quoted_part(&self.name, self.name.len() as u64))
    }

    /// Compares the key with its live DUMP payload, if it exists, and its live expiry time.
    #[must_use]
    pub fn verdict(&self, payload: Option<&[u8]>, deadline: Option<u64>) -> Verdict {
        match payload {
            None => Verdict::Writes,
            Some(live) if deadline == self.deadline && is_same(&self.payload, live) => {
                Verdict::Nothing
            }
            Some(_) => Verdict::Changed,
        }
    }
}

/// Compares two payloads. Each process dumps sets and hashes in an order of its own.
fn is_same(a: &[u8], b: &[u8]) -> bool {
    if a == b {
        return true;
    }
    match (rdb::decode(a), rdb::decode(b)) {
        (Ok(Value::Set(a)), Ok(Value::Set(b))) => {
            BTreeSet::from_iter(a.iter()) == BTreeSet::from_iter(b.iter())
        }
        (Ok(Value::Hash(a)), Ok(Value::Hash(b))) => {
            let [a, b] = [&a, &b].map(|hash| {
                BTreeSet::from_iter(hash.iter().map(|it| (it.name, it.value, it.deadline)))
            });
            a == b
        }
        _ => false,
    }
}

/// Visits the keys that match any pattern and have not expired by now, in batches of one database.
///
/// # Errors
/// The restore point cannot be loaded, or `visit` failed.
pub fn each_batch(
    restore: &Restore<'_>,
    only_db: Option<u8>,
    patterns: &[Vec<u8>],
    mut visit: impl FnMut(u8, &[OldKey]) -> Result<()>,
) -> Result<Vec<Restored>> {
    let is_match = |name: &[u8]| patterns.iter().any(|it| it == b"*" || glob_match(it, name));
    restore.load_each(&std::env::temp_dir(), &mut |keyspace, slots| {
        let now_ms = restore.handle_expired(keyspace, slots, &|db, name| {
            only_db.is_none_or(|only| only == db) && is_match(name)
        });
        let mut reader = Writer::new(0, 1);
        reader.now_ms = now_ms;
        reader.following_ms = Some(reader.now_ms);
        for db in (0..TABLES).filter(|db| only_db.is_none_or(|only| only == *db)) {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for slot in (0..SLOTS).filter(|slot| slots.has_slot(*slot)) {
                let mut names = BTreeSet::new();
                visit_slot(keyspace, &reader, db, slot, |name| {
                    if is_match(name) {
                        names.insert(name.to_vec());
                    }
                    std::ops::ControlFlow::Continue(())
                });
                for name in names {
                    let Some(key) = read(keyspace, &mut reader, db, name)? else { continue };
                    bytes += key.name.len() + key.payload.len();
                    batch.push(key);
                    if batch.len() >= BATCH_KEYS || bytes >= BATCH_BYTES {
                        visit(db, &std::mem::take(&mut batch))?;
                        bytes = 0;
                    }
                }
            }
            if !batch.is_empty() {
                visit(db, &batch)?;
            }
        }
        Ok(())
    })
}

fn read(keyspace: &Keyspace, reader: &mut Writer, db: u8, name: Vec<u8>) -> Result<Option<OldKey>> {
    let key = keyspace.key(&name);
    let mut txn = Txn::single(keyspace, reader, db, &key);
    let deadline = txn.peek(&key).and_then(|meta| meta.deadline);
    let payload = dumped(&mut txn, &key);
    txn.commit();
    let too_large = |_| Error::rebuild(format!("\"{}\" is too large to dump", name.escape_ascii()));
    Ok(payload.map_err(too_large)?.map(|payload| OldKey { name, payload, deadline }))
}
