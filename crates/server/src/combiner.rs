//! Flat combining: a thread that would hand off a few microseconds of work does that work itself,
//! because waking another thread takes longer (docs/adr/0030).
//!
//! The log thread and the peer thread keep their state under locks that they release while they
//! sleep. A thread that finds such a lock free takes the owner's turn (Hendler, Incze, Shavit,
//! Tzafrir: Flat Combining, 2010).
//!
//! Invariants: only its owner waits for one of these locks; a turn is taken with no other lock
//! held; a thread that serves clients or links writes only under a [stand-in](crate::stand_in).

use std::sync::Arc;

use crate::peers::SharedLinks;
use crate::shared_log::SharedLog;
use crate::stand_in::StandIns;

/// A handle through which any thread can write the log and ship it to peers.
#[derive(Clone)]
pub(crate) struct Combiner {
    pub(crate) log: SharedLog,
    pub(crate) links: SharedLinks,
    pub(crate) stand_ins: Arc<StandIns>,
}

impl Combiner {
    /// Runs `work`, which must be short, writes the queued batches, and sends the results of both
    /// to other nodes.
    pub(crate) fn run(&self, work: impl FnOnce()) {
        self.links.run_and_ship(|| {
            work();
            self.log.write();
        });
    }
}
