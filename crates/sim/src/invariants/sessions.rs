//! P7: a session reads its own writes and never goes back, across nodes and failovers. It gets
//! `-LOSTBRANCH` only if records were lost.

use trefoil_clock::ShardId;

use super::history::{KEYS, WriteId};
use super::{Checker, Survivor};
use crate::world::Host;

/// For each list, the newest element that a session has written or read.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Session([Option<Seen>; KEYS]);

#[derive(Clone, Copy, Debug)]
struct Seen {
    index: usize,
    id: WriteId,
    /// The shard of the nodes that have served the session since, unless they were in several.
    served_by: Option<ShardId>,
}

impl Checker {
    /// A node has served a session or issued its token. Its position is now one in the log of that
    /// node's shard.
    pub(crate) fn on_session_served(&self, session: &mut Session, host: Host) {
        for seen in session.0.iter_mut().flatten() {
            seen.served_by.take_if(|shard| Some(*shard) != self.nodes[host].group);
        }
    }

    /// A session's element was appended at `index`.
    pub(crate) fn on_session_write(
        &mut self,
        session: &mut Session,
        host: Host,
        key: usize,
        index: usize,
        id: WriteId,
    ) {
        self.on_session_served(session, host);
        let before = session.0[key].replace(Seen { index, id, served_by: self.nodes[host].group });
        self.check_session(
            host,
            before.filter(|seen| seen.index >= index && !self.promises.is_merging),
        );
    }

    /// A session has read a list.
    pub(crate) fn on_session_read(
        &mut self,
        session: &mut Session,
        host: Host,
        key: usize,
        list: &[WriteId],
    ) {
        self.on_session_served(session, host);
        let served_by = self.nodes[host].group;
        let newest = list.last().map(|&id| Seen { index: list.len() - 1, id, served_by });
        let before = std::mem::replace(&mut session.0[key], newest);
        self.check_session(host, before.filter(|seen| !self.has(list, seen.index, seen.id)));
    }

    fn check_session(&mut self, host: Host, missed: Option<Seen>) {
        self.coverage.note("session operations: checked");
        let is_lossless = self.promises.is_always_strict && self.promises.keeps_commits;
        let Some(Seen { id, served_by, .. }) = missed else { return };
        let is_lost_elsewhere = self.losses_of(id).any(|loss| Some(loss.shard) != served_by);
        if self.leaders.has_shared_epoch {
            // A position names an epoch by its number, which is then ambiguous.
            self.coverage.note("session operations: excused, two nodes led in one epoch");
        } else if self.promises.is_sharded && !is_lossless && is_lost_elsewhere {
            self.coverage.note("session operations: excused, another shard lost the write");
        } else {
            self.fail(
                "P7",
                format!("n{host} answers a session without write {id}, which it had seen"),
            );
        }
    }

    pub(super) fn check_reported_losses(&mut self, survivors: &[Survivor]) {
        let mut epochs = self.epochs.iter();
        let is_any_lost =
            epochs.any(|(epoch, it)| it.written > Survivor::last_of(survivors, *epoch));
        if let Some(host) = self.history.reported_loss.filter(|_| !is_any_lost) {
            self.fail("P7", format!("n{host} answered LOSTBRANCH, but nothing was lost"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session reads `list` on one node, and misses its last element on another. Node n is in
    /// shard n.
    fn passes(list: &[WriteId], first: Host, second: Host) -> bool {
        let (mut checker, mut session) = (Checker::with_lost_write(), Session::default());
        checker.promises.is_sharded = true;
        checker.nodes.resize_with(2, Default::default);
        checker.nodes.iter_mut().zip(0..).for_each(|(node, n)| node.group = Some(ShardId(n)));
        checker.on_session_read(&mut session, first, 0, list);
        checker.on_session_read(&mut session, second, 0, &list[..list.len() - 1]);
        checker.violation().is_none()
    }

    #[test]
    fn only_a_loss_in_another_shard_is_excused() {
        for (first, second) in [(0, 1), (1, 0), (1, 1)] {
            assert!(passes(&[0, 1], first, second));
            assert!(!passes(&[0], first, second), "write 0 was never lost");
        }
        assert!(!passes(&[0, 1], 0, 0), "shard 0 must answer LOSTBRANCH");
    }
}
