//! Counts the stream entries that a merge puts below the position of a reader on this node.
//!
//! The count is not logged: each node, leader or follower, knows only its own readers.

use crate::crdt::Alert;
use crate::key::Key;
use crate::kind::Kind;
use crate::stream::Stream;

use super::Txn;
use super::edit::Editor;
use super::elements::typed_of;

impl Txn<'_> {
    /// A copy-on-write copy of the key's stream, if it has readers. Call it before a merge rebuilds
    /// the value.
    pub(super) fn followed_stream(&mut self, key: &Key<'_>) -> Option<Stream> {
        typed_of::<Stream>(self.look_up(key)?.1).filter(|it| it.is_followed()).cloned()
    }

    /// A merge has rebuilt a key that held the `former` stream.
    pub(super) fn note_rebuilt_stream(&mut self, key: &Key<'_>, former: &Stream) {
        let rebuilt = self.look_up(key).and_then(|(_, entry)| typed_of::<Stream>(entry));
        if let Some(count @ 1..) = rebuilt.map(|it| it.inherit_readers(former)) {
            self.count_late_entries(key, count);
        }
    }

    #[cold]
    fn count_late_entries(&self, key: &Key<'_>, count: u64) {
        // A follower takes the time from its leader's record.
        let found_ms = self.stamp.map_or(0, |it| it.hlc.millis()).max(self.writer.now_ms);
        self.raise(Alert::LateEntries { key: (self.table, key.bytes().into()), count, found_ms });
    }
}

impl Editor<'_, '_> {
    /// Call it before a merged or replayed element is stored.
    #[inline]
    pub(super) fn note_if_late(&self, name: &[u8]) {
        if self.kind == Kind::STREAM && self.typed::<Stream>().is_late(name) {
            self.txn.count_late_entries(&self.key, 1);
        }
    }
}
