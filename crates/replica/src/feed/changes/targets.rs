//! Keeps slots with INTO from feeding themselves and each other.
//!
//! An append is recognized by its record, which also writes a checkpoint, so creating or dropping
//! a slot does not change how older appends are read. Copies and removals have no such mark, and
//! are recognized by the current slots.

use std::sync::Arc;

use trefoil_store::Kind;
use trefoil_store::internal_keys::is_checkpoint_key;
use trefoil_store::record::{Effect, Note};
use trefoil_store::slot::slot_of;

use crate::feed::change_slots::Slot;

/// The current slots, as one slot with INTO sees them. For other readers it is empty.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) slots: Arc<[Slot]>,
    pub(super) own_id: u64,
}

impl Targets {
    /// Whether any slot appends to a key.
    pub(super) fn has(&self, db: u8, key: &[u8]) -> bool {
        self.slots_into(db, key).next().is_some()
    }

    /// Whether the reading slot appends to a key.
    pub(super) fn is_own(&self, db: u8, key: &[u8]) -> bool {
        self.slots_into(db, key).any(|slot| slot.id == self.own_id)
    }

    fn slots_into(&self, db: u8, key: &[u8]) -> impl Iterator<Item = &Slot> {
        let has_key = move |slot: &&Slot| slot.into.iter().any(|it| it.db == db && it.key == key);
        self.slots.iter().filter(has_key)
    }
}

/// The hash slot of the checkpoint that a record writes, if any. A remote write of the checkpoint
/// counts even if it has lost against a later one.
pub(super) fn checkpoint_slot(mut effects: &[u8]) -> Option<u16> {
    std::iter::from_fn(|| Effect::decode(&mut effects).ok()).find_map(|effect| match effect {
        Effect::PutString { key, .. } if is_checkpoint_key(key) => Some(slot_of(key)),
        Effect::Note(Note::Merged { effects, .. }) => checkpoint_slot(effects),
        _ => None,
    })
}

/// Whether an effect writes a stream in this hash slot.
pub(super) fn writes_stream_in(effect: &Effect<'_>, hash_slot: u16) -> bool {
    let (key, kind) = match *effect {
        Effect::Edit { key, edits, .. } => (key, edits.kind()),
        Effect::PutCollection { key, content, .. } => (key, content.kind()),
        _ => return false,
    };
    kind == Kind::STREAM && slot_of(key) == hash_slot
}
