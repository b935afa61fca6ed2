//! Recognizes the calls that run here, but that a partitioned cluster can refuse. It decides
//! nothing: the calls are only counted.

use trefoil_store::slot::slot_of;
use trefoil_wire::Args;

use super::keys::{has_foreign_pattern, splits_by_key};
use crate::table::{Entry, Run};
use crate::worker::Worker;

fn keys_of<'a>(entry: &Entry, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    entry.key_indexes(args).map(move |at| args.get(at))
}

impl Worker {
    /// False for regions, and for leaderless mode with `n all`.
    fn can_be_partitioned(&self) -> bool {
        let topology = self.replica.topology();
        !topology.merges() || topology.has_partitions()
    }

    /// The first key, and one in another slot.
    fn find_apart<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> Option<[&'a [u8]; 2]> {
        let (first, mut home) = (keys.next().filter(|_| self.can_be_partitioned())?, None);
        let is_apart = |key: &&'a [u8]| {
            *key != first && slot_of(key) != *home.get_or_insert_with(|| slot_of(first))
        };
        keys.find(is_apart).map(|other| [first, other])
    }

    /// Counts a call if its `keys`, which must stay together, are in different slots.
    pub fn note_keys<'a>(&self, command: &'static str, keys: impl Iterator<Item = &'a [u8]>) {
        if let Some(keys) = self.find_apart(keys) {
            self.count_cross_slot(command, &keys);
        }
    }

    /// Like [`Worker::note_keys`], for a data command outside a transaction, which may be split.
    #[inline(never)]
    pub(in crate::worker) fn note_command(&self, entry: &Entry, args: Args<'_>) {
        if has_foreign_pattern(entry, args) {
            self.count_cross_slot(entry.spec.name, &[args.get(1)]);
        } else if !splits_by_key(entry, args) {
            self.note_keys(entry.spec.name, keys_of(entry, args));
        }
    }

    /// The keys to report if a script's call reaches beyond the slot of its `first` declared key.
    pub(in crate::worker) fn find_stray_keys(
        &self,
        first: Option<&[u8]>,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<Vec<Vec<u8>>> {
        if !matches!(entry.run, Run::Data(..)) || !self.can_be_partitioned() {
            return None;
        }
        let keys = first.into_iter().chain(keys_of(entry, args));
        // A script without declared keys may run on any node.
        if first.is_none() || entry.spec.keys.is_empty() || has_foreign_pattern(entry, args) {
            return Some(keys.take(1).map(<[u8]>::to_vec).collect());
        }
        self.find_apart(keys).map(|keys| keys.map(<[u8]>::to_vec).into())
    }

    /// The keys to report if a script's declared keys are in different slots.
    pub(in crate::worker) fn find_stray_declared<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Option<Vec<Vec<u8>>> {
        self.find_apart(keys).map(|keys| keys.map(<[u8]>::to_vec).into())
    }

    pub(in crate::worker) fn count_cross_slot(&self, command: &'static str, keys: &[&[u8]]) {
        if self.can_be_partitioned() {
            self.node.cross_slot.count(self.index, command, keys, self.now_ms());
        }
    }

    /// Logs a warning when the cluster becomes partitioned, by a command or because a node joins.
    pub(in crate::worker) fn warn_of_cross_slot_calls(&self) {
        let map = self.replica.members();
        let members = map.all().filter(|member| !map.is_gone(*member));
        // While a small cluster grows towards `n`, the map has a lower number.
        let table = self.replica.control_plane.live.view();
        let n = table.and_then(|view| Some(view.table.placement.as_ref()?.n.into()));
        let n = if map.is_live() { n } else { map.copies() };
        let is_partitioned =
            self.executor.slots().table.is_some() || n.is_some_and(|n| members.count() > n);
        self.node.cross_slot.on_tick(is_partitioned, self.now_ms());
    }
}
