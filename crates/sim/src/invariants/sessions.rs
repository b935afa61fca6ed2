//! P7: a session reads its own writes and never goes back, across nodes and failovers. It gets `-LOSTBRANCH` only if
//! records were lost.

use super::history::{KEYS, WriteId};
use super::{Checker, Survivor};
use crate::world::Host;

/// For each list, the newest element that a session has written or read, and its index.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Session([Option<(usize, WriteId)>; KEYS]);

impl Checker {
    /// A session's element was appended at `index`.
    pub(crate) fn on_session_write(
        &mut self,
        session: &mut Session,
        host: Host,
        key: usize,
        index: usize,
        id: WriteId,
    ) {
        let before = session.0[key].replace((index, id));
        self.check_session(
            host,
            before.filter(|(seen, _)| *seen >= index && !self.promises.is_merging),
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
        let before =
            std::mem::replace(&mut session.0[key], list.iter().copied().enumerate().next_back());
        self.check_session(host, before.filter(|(index, id)| !self.has(list, *index, *id)));
    }

    fn check_session(&mut self, host: Host, missed: Option<(usize, WriteId)>) {
        // A position names an epoch by its number, which is ambiguous if two nodes have led in it.
        // A session is not told about another shard's losses.
        let is_lossless = self.promises.is_always_strict && self.promises.keeps_commits;
        let is_promised =
            !self.leaders.has_shared_epoch && (is_lossless || !self.promises.is_sharded);
        if let Some((_, id)) = missed.filter(|_| is_promised) {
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
