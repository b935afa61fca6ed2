//! Decides when a document is compacted, and which elements go.

use super::{Document, ELEMENT_BYTES, Name, Progress, name};

/// Updates may take this many bytes before a small document is compacted.
const UPDATE_BYTES_MIN: usize = 16 << 10;
/// The newest updates stay, up to this many bytes, so that a reader that is slightly behind does
/// not need the new base.
const KEPT_BYTES_MAX: usize = 6 << 10;

/// The replacement of updates and bases by one base.
#[derive(Default)]
pub struct Compaction {
    /// The encoded names of the elements to remove.
    pub removed: Vec<Vec<u8>>,
    covered: Progress,
}

impl Compaction {
    /// The value of the new base. `state` contains at least all updates of the document.
    #[must_use]
    pub fn base(&self, state: &[u8]) -> Vec<u8> {
        self.covered.before(state)
    }
}

impl Document {
    /// Whether the updates have outgrown the base. Each compaction is then paid for by as many
    /// bytes of edits.
    #[must_use]
    pub fn needs_compaction(&self) -> bool {
        self.update_bytes > UPDATE_BYTES_MIN
            && self.update_bytes > self.base_bytes() + KEPT_BYTES_MAX
    }

    /// Plans a compaction that keeps the newest updates.
    #[must_use]
    pub fn plan_compaction(&self) -> Compaction {
        self.plan(KEPT_BYTES_MAX)
    }

    /// Plans a compaction after which only the base remains.
    #[must_use]
    pub fn plan_full_compaction(&self) -> Compaction {
        self.plan(0)
    }

    fn plan(&self, kept_bytes_max: usize) -> Compaction {
        let mut plan = Compaction::default();
        for (covered, base) in self.bases() {
            plan.covered.join(&covered);
            plan.removed.push(base.name.encode());
        }
        let mut bytes = 0;
        for chunk in self.chunks(name::UPDATE, 0).rev() {
            bytes += chunk.update.len() + ELEMENT_BYTES;
            if let (Name::Update(stamp), true) = (chunk.name, bytes > kept_bytes_max) {
                plan.covered.advance(stamp.author, stamp.counter);
                plan.removed.push(chunk.name.encode());
            }
        }
        plan
    }
}
