//! Tentative writes in multi-leader and leaderless modes.
//!
//! CRDT metadata cannot be rolled back, and a tentative record has no dot. Its effects therefore
//! enter the metadata when they are confirmed. The stripes stay locked until then, so no merge can
//! come between a write and its dot.

use super::local::Deleted;
use super::{Addition, LocalClaim, LocalPatch, Reach, Removal, Stored};
use crate::crdt::{OwnedPut, Place, StoredValue};
use crate::record::Effect;
use crate::record::codec::Table;
use crate::txn::Txn;

/// A step of a tentative transaction that the CRDT metadata does not have yet.
pub(in crate::txn) enum Pending {
    Write(PendingWrite),
    /// It is logged after this many bytes of the temporary record's effects.
    Claim(usize, LocalClaim),
}

/// The details of a tentative effect that its encoding lacks.
pub(in crate::txn) struct PendingWrite {
    /// Where the effect starts among those of the temporary record.
    offset: usize,
    is_narrow: bool,
    replaces_string: bool,
    added: Vec<Addition>,
    kept_deadline: Option<u64>,
    removal: Removal,
    /// For a delete: what the key had.
    deleted: Deleted,
    patch: Option<LocalPatch>,
}

impl Pending {
    /// Whether it is a patch with a copy of this key's string.
    pub(in crate::txn) fn has_base(&self, key: (Table, &[u8]), effects: &[u8]) -> bool {
        let Pending::Write(PendingWrite { offset, patch: Some(patch), .. }) = self else {
            return false;
        };
        patch.base.is_some()
            && Effect::decode(&mut &effects[*offset..]).is_ok_and(|it| it.key() == Some(key))
    }

    /// Whether it increments this key. `effects` are those of the temporary record.
    pub(in crate::txn) fn increments(&self, key: (Table, &[u8]), effects: &[u8]) -> bool {
        let Pending::Write(PendingWrite { offset, added, .. }) = self else { return false };
        !added.is_empty()
            && Effect::decode(&mut &effects[*offset..]).is_ok_and(|it| it.key() == Some(key))
    }
}

impl Txn<'_> {
    /// Describes an effect that is about to be logged and applied.
    pub(in crate::txn) fn pending_write(
        &mut self,
        effect: &Effect<'_>,
        Reach { is_narrow, replaces_string, added, kept_deadline, removal, patch, .. }: Reach<'_>,
    ) -> PendingWrite {
        let deleted = match *effect {
            Effect::Delete { key, .. } => self.before_delete(key),
            _ => Deleted::default(),
        };
        let offset = self.effects_since(0).len();
        let (added, patch) = (added.to_vec(), patch.cloned());
        PendingWrite {
            offset,
            is_narrow,
            replaces_string,
            added,
            kept_deadline,
            removal,
            deleted,
            patch,
        }
    }

    /// Describes a key that is about to be deleted.
    pub(super) fn before_delete(&mut self, key: &[u8]) -> Deleted {
        let key = self.keyspace.key(key);
        let stored = Stored::new(self.look_up(&key), self.keyspace.hasher());
        Deleted { deadline: stored.get(&Place::Deadline), places: stored.len() }
    }

    /// Appends confirmed effects to the open record, and records those in `pending` in the CRDT
    /// metadata.
    pub(in crate::txn) fn log_pending(&mut self, effects: &[u8], pending: &[Pending]) {
        let mut logged = 0;
        for step in pending {
            let (Pending::Write(PendingWrite { offset, .. }) | Pending::Claim(offset, _)) = step;
            self.writer.log.effects().extend_from_slice(&effects[logged..*offset]);
            logged = *offset;
            let &PendingWrite {
                is_narrow,
                replaces_string,
                ref added,
                kept_deadline,
                removal,
                ref deleted,
                ref patch,
                ..
            } = match step {
                Pending::Write(write) => write,
                Pending::Claim(_, claim) => {
                    self.log_claim(claim);
                    continue;
                }
            };
            let mut rest = &effects[logged..];
            let effect = Effect::decode(&mut rest).expect("this node encoded the bytes");
            logged = effects.len() - rest.len();
            let put = OwnedPut::of_large(&effect);
            let (deleted, put, patch) = (Some(deleted), put.as_ref(), patch.as_ref());
            let reach = Reach {
                is_narrow,
                replaces_string,
                added,
                kept_deadline,
                removal,
                deleted,
                put,
                patch,
                provisional: None,
            };
            let crdt = self.keyspace.crdt().expect("only a CRDT keyspace has pending writes");
            self.log_crdt_effect(crdt, &effect, reach);
        }
        self.writer.log.effects().extend_from_slice(&effects[logged..]);
    }
}
