//! Remembers when other members last changed the keys that clients can block on.
//!
//! A new primary uses this to decide whether its predecessor may have served a blocked pop
//! (ADR 62). Invariant: a key that has changed is never reported as unchanged. The reverse can
//! happen, because keys share slots and only this process's merges are remembered.

use std::sync::{LazyLock, Mutex};

use trefoil_clock::{Dot, Hlc, RegionId, VersionVector};
use trefoil_store::record::Effect;
use trefoil_store::txn::Received;
use trefoil_store::{KeyHasher, Keyspace, Kind};

use crate::sync::lock;

/// The table takes 256 KiB once it is used.
const SLOTS: usize = 32 << 10;

/// The newest merged change of each list, sorted set and stream, by the member that made it.
#[derive(Default)]
pub struct QueueChanges(Mutex<State>);

#[derive(Default)]
struct State {
    /// The role generation in which this node has merged all records after `unknown`.
    role_generation: Option<u64>,
    /// The records that have arrived in another way: by recovery, from a leader or as state.
    unknown: VersionVector,
    slots: Vec<Hlc>,
}

impl QueueChanges {
    /// Must precede the merges of a role generation.
    pub(crate) fn begin(&self, role_generation: u64, keyspace: &Keyspace) {
        if lock(&self.0).role_generation != Some(role_generation) {
            self.forget(role_generation, keyspace);
        }
    }

    /// Treats all records that the node has by now as unknown.
    pub(crate) fn forget(&self, role_generation: u64, keyspace: &Keyspace) {
        let clock = keyspace.clock();
        let mut state = lock(&self.0);
        state.role_generation = Some(role_generation);
        state.unknown = clock;
    }

    /// Notes a record that is about to be merged.
    #[inline]
    pub(crate) fn on_record(&self, dot: Dot, record: &Received<'_>) {
        record.visit_effects(|effect| {
            if may_be_pop(effect)
                && let Some((_, key)) = effect.key()
            {
                let mut state = lock(&self.0);
                state.slots.resize(SLOTS, Hlc::default());
                let slot = &mut state.slots[slot_of(dot.origin.region(), key)];
                *slot = dot.stamp.max(*slot);
            }
        });
    }

    /// Whether this node has no record in which `member` changed one of `keys` after `since`.
    pub fn are_unchanged<'k>(
        &self,
        role_generation: u64,
        member: RegionId,
        since: Hlc,
        mut keys: impl Iterator<Item = &'k [u8]>,
    ) -> bool {
        let state = lock(&self.0);
        let mut unknown = state.unknown.ends().filter(|end| end.origin.region() == member);
        state.role_generation == Some(role_generation)
            && unknown.all(|end| end.stamp <= since)
            && keys.all(|key| state.slots.get(slot_of(member, key)).is_none_or(|it| *it <= since))
    }
}

fn may_be_pop(effect: &Effect<'_>) -> bool {
    let is_queue = |kind| !matches!(kind, Kind::Hash | Kind::Set);
    match effect {
        Effect::Edit { edits, .. } => is_queue(edits.kind()),
        Effect::PutCollection { content, .. } => is_queue(content.kind()),
        Effect::Delete { .. } => true,
        _ => false,
    }
}

fn slot_of(member: RegionId, key: &[u8]) -> usize {
    static HASHER: LazyLock<KeyHasher> = LazyLock::new(|| KeyHasher::new(0));
    (HASHER.hash(key) as usize).wrapping_add(member.0 as usize) % SLOTS
}
