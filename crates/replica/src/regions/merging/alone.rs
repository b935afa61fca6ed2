//! Takes the exclusive gate for merges that must not run beside commands.

use std::time::Duration;

use trefoil_clock::RegionId;
use trefoil_store::txn::Writer;

use super::Merging;
use crate::replica::Replica;

/// How often it is tried to be alone with the data for what can be done later, and the time in between.
const ALONE_TRIES: u32 = 20;
const ALONE_AGAIN: Duration = Duration::from_micros(50);

impl Merging {
    /// Runs something once all others have left, if they do so within a moment: nobody waits longer for what can be done later.
    pub(super) fn alone_soon<T>(
        &mut self,
        node: &Replica,
        run: impl FnOnce(&mut Writer) -> T,
    ) -> Option<T> {
        for _ in 0..ALONE_TRIES {
            if self.pass.try_exclusive(&node.exclusive) {
                let done = node.replication.is_leading().then(|| run(&mut self.writer));
                self.pass.leave_exclusive(&node.exclusive);
                return done;
            }
            if !self.pass.is_claiming() {
                // Somebody else is about to be alone, and waits for this one.
                break;
            }
            std::thread::sleep(ALONE_AGAIN);
        }
        node.wake(self.pass.abandon(&node.exclusive));
        self.pass.begin(&node.exclusive);
        None
    }

    /// Runs something once all others have left. None: not yet, or this node does not lead any more.
    pub(super) fn alone<T>(
        &mut self,
        node: &Replica,
        from: RegionId,
        run: impl FnOnce(&mut Writer) -> T,
    ) -> Option<T> {
        self.needs_alone = Some(from);
        if !self.pass.try_exclusive(&node.exclusive) {
            return None;
        }
        self.needs_alone = None;
        // The role may have changed since it was looked at: outside the gate.
        let done = node.replication.is_leading().then(|| run(&mut self.writer));
        self.pass.leave_exclusive(&node.exclusive);
        done
    }
}
