//! Finds the keys and hash fields that were alive at a restore point but have expired since.

use std::ops::ControlFlow;

use trefoil_cluster::state::SlotSet;
use trefoil_store::record::LogBatch;
use trefoil_store::record::codec::TABLES;
use trefoil_store::slot::SLOTS;
use trefoil_store::txn::{Txn, Writer};
use trefoil_store::walk::visit_slot;
use trefoil_store::{Keyspace, Kind};

use super::Restore;
use crate::point::now_ms;

/// What a restore does with the keys and hash fields that have expired since its point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpiryPolicy {
    /// Counts them. They do not come back.
    Count,
    /// Counts them, and restores them without an expiry time.
    Keep,
    /// Does not look for them, which can spare loading the data.
    Ignore,
}

/// The data that has expired since a restore point.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Expired {
    /// Whole keys.
    pub keys: u64,
    /// Hash fields, except those that are dropped with their key.
    pub fields: u64,
}

impl Restore<'_> {
    /// The expired data among the keys that have been restored so far.
    #[must_use]
    pub fn expired(&self) -> Expired {
        self.expired.get()
    }

    /// Applies the policy to the wanted keys of some slots. Returns the Unix millisecond used as
    /// now.
    pub(crate) fn handle_expired(
        &self,
        keyspace: &Keyspace,
        slots: SlotSet,
        is_wanted: &dyn Fn(u8, &[u8]) -> bool,
    ) -> u64 {
        let now_ms = now_ms();
        if self.expiry_policy == ExpiryPolicy::Ignore {
            return now_ms;
        }
        let mut writer = Writer::new(0, 1);
        writer.now_ms = keyspace.sequencer().last().hlc.millis();
        for db in 0..TABLES {
            for slot in (0..SLOTS).filter(|slot| slots.has_slot(*slot)) {
                let mut names = Vec::new();
                visit_slot(keyspace, &writer, db, slot, |name| {
                    names.extend(is_wanted(db, name).then(|| name.to_vec()));
                    ControlFlow::Continue(())
                });
                names.sort_unstable();
                names.dedup();
                for name in names {
                    self.handle_key(keyspace, &mut writer, db, &name, now_ms);
                }
                drop(writer.log.take(LogBatch::default()));
            }
        }
        now_ms
    }

    fn handle_key(
        &self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        db: u8,
        name: &[u8],
        now_ms: u64,
    ) {
        let key = keyspace.key(name);
        let mut txn = Txn::single(keyspace, writer, db, &key);
        let has_passed = |deadline: Option<u64>| deadline.is_some_and(|it| it <= now_ms);
        let (meta, keeps) = (txn.peek(&key), self.expiry_policy == ExpiryPolicy::Keep);
        let is_expired = meta.as_ref().is_some_and(|meta| has_passed(meta.deadline));
        let mut fields = Vec::new();
        if meta.is_some_and(|meta| meta.kind == Kind::Hash)
            && (keeps || !is_expired)
            && let Ok(Some(hash)) = txn.hash(&key)
        {
            hash.for_each(|field| {
                if has_passed(field.deadline) {
                    fields.push((field.name.to_vec(), field.value.to_vec()));
                }
            });
        }
        if keeps && is_expired {
            txn.set_deadline(&key, None);
        }
        if keeps && !fields.is_empty() {
            let mut hash = txn.edit_hash(&key).expect("the key was just read as a hash");
            fields.iter().for_each(|(name, value)| _ = hash.set(name, value));
        }
        txn.commit();
        self.expired.update(|sum| Expired {
            keys: sum.keys + u64::from(is_expired),
            fields: sum.fields + fields.len() as u64,
        });
    }
}
