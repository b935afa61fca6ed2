//! Decides when a Hocuspocus client is told that its changes are stored.
//!
//! The client only counts: step 1 sets its count to 1, an edit adds 1, and a receipt subtracts 1.
//! After a reconnection it also sends queued edits that it no longer counts. So after a step 1 or a
//! failure, all receipts wait until the store has everything that the client has sent.

/// The receipts that one editor has not been sent.
#[derive(Default)]
pub(super) struct Receipts {
    /// The client's count is at most this.
    pub(super) owed: usize,
    /// The client may have edits that only a step 2 will bring.
    pub(super) needs_step2: bool,
    /// An edit was dropped after the last step 2 had arrived.
    has_gap: bool,
    /// Each receipt stands for one edit.
    is_exact: bool,
}

impl Receipts {
    /// The client has set its count, and `may_have_edits` that it has not sent.
    pub(super) fn restart(&mut self, owed: usize, may_have_edits: bool) {
        (self.owed, self.is_exact) = (owed, false);
        self.needs_step2 |= may_have_edits;
    }

    /// An update or a step 2 is on its way to the store.
    pub(super) fn on_sent(&mut self, is_step2: bool) {
        self.owed += usize::from(!is_step2);
        self.has_gap &= !is_step2;
    }

    /// An update is not sent to the store.
    pub(super) fn on_dropped(&mut self) {
        self.restart(self.owed + 1, true);
        self.has_gap = true;
    }

    /// The store has answered an update or a step 2.
    pub(super) fn on_reply(&mut self, is_step2: bool, is_stored: bool) {
        if !is_stored {
            self.restart(self.owed, true);
        } else if is_step2 {
            self.needs_step2 = self.has_gap;
        }
    }

    /// Takes the receipts that can be sent while the store has not answered this many messages.
    pub(super) fn take(&mut self, unanswered: usize) -> usize {
        self.is_exact |= !self.needs_step2 && unanswered == 0;
        let earned = if self.is_exact { self.owed.saturating_sub(unanswered) } else { 0 };
        self.owed -= earned;
        earned
    }
}
