//! P3 and P4, as clients see them: if every acknowledgement waits for followers, then the final
//! lists contain all that any client has written or read, in the same places.

use super::history::{Outcome, WriteId};
use super::{Checker, Survivor};

impl Checker {
    /// Whether a list has an element, and has it at `index` if places are fixed.
    pub(super) fn has(&self, list: &[WriteId], index: usize, id: WriteId) -> bool {
        list.get(index) == Some(&id) || (self.promises.is_merging && list.contains(&id))
    }

    /// Under any policy, a write is lost only together with its record. Migrations and purges lose
    /// none.
    pub(super) fn check_logged_survive(&mut self, lost: &[WriteId], survivors: &[Survivor]) {
        let is_logged = |id: &&WriteId| {
            let write = &self.history.writes[**id];
            write.record.is_some_and(|(epoch, _)| {
                let has_handed_over = self.promises.departed.contains(&epoch.1)
                    && self.epochs[&epoch].lost_after.is_none();
                has_handed_over || write.lsn_max <= Survivor::last_of(survivors, epoch)
            })
        };
        // A forced failover of a migration's target may lose the copy.
        let is_excused = self.promises.is_sharded && self.promises.is_forced;
        if let Some(id) = lost.iter().find(is_logged).filter(|_| !is_excused) {
            self.fail(
                "deleted data",
                format!("write {id} is lost, although its record has survived"),
            );
        }
    }

    /// Returns the acknowledged writes that are lost.
    pub(super) fn check_acknowledged_survive(&mut self, lists: &[Vec<WriteId>]) -> Vec<WriteId> {
        let is_lost = |id: &WriteId| {
            let write = &self.history.writes[*id];
            let Outcome::Acknowledged { indexes, .. } = &write.outcome else { return false };
            write.keys.iter().zip(indexes).any(|(key, index)| !self.has(&lists[*key], *index, *id))
        };
        let lost: Vec<WriteId> = (0..self.history.writes.len()).filter(is_lost).collect();
        let is_strict = self.promises.keeps_commits && self.promises.is_always_strict;
        if let Some(id) = lost.first().filter(|_| is_strict || self.promises.has_quorums) {
            self.fail("P3/P4", format!("write {id} was acknowledged and is lost"));
        }
        if !is_strict {
            return lost;
        }
        let mut reads = self.history.reads.iter();
        if let Some(read) = reads.find(|read| !lists[read.key].starts_with(&read.elements)) {
            let text =
                format!("n{} showed write {:?}, which is lost", read.host, read.elements.last());
            self.fail("P3", text);
        }
        lost
    }
}
