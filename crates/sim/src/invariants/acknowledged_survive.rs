//! P3 and P4, as clients see them: if every acknowledgement waits for followers, then the final lists contain all that
//! any client has written or read, in the same places.

use super::Judge;
use super::history::{Outcome, WriteId};

impl Judge {
    /// Returns the acknowledged writes that are lost.
    pub(super) fn check_acknowledged_survive(&mut self, lists: &[Vec<WriteId>]) -> Vec<WriteId> {
        let is_lost = |id: &WriteId| {
            let write = &self.history.writes[*id];
            let Outcome::Acknowledged { indexes, .. } = &write.outcome else { return false };
            write.keys.iter().zip(indexes).any(|(key, index)| lists[*key].get(*index) != Some(id))
        };
        let lost: Vec<WriteId> = (0..self.history.writes.len()).filter(is_lost).collect();
        if !(self.promises.keeps_commits && self.promises.is_always_strict) {
            return lost;
        }
        if let Some(id) = lost.first() {
            self.fail("P3/P4", format!("write {id} was acknowledged and is lost"));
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
