//! The blocked pops for which this primary has sent idle marks (ADR 62).
//!
//! If a node that relays such a pop fails, the client's node sends it here again. It may run only
//! if the first attempt has ended without an element.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use trefoil_clock::Hlc;
use trefoil_replica::sync::lock;

use super::{State, Waiter};
use crate::mail::{Mail, Post};

/// How many pops that ended without an element are remembered.
const ENDED_MAX: usize = 16 << 10;

/// The pops by their ids.
#[derive(Default)]
pub(crate) struct MarkedPops(Mutex<Pops>);

#[derive(Default)]
struct Pops {
    last_id: u64,
    blocked: BTreeMap<u64, Arc<Waiter>>,
    ended: VecDeque<u64>,
}

impl MarkedPops {
    /// The id of a blocked pop. New ids start at `now`, so those of an earlier process are lower.
    pub(crate) fn id_of(&self, waiter: &Arc<Waiter>, now: Hlc) -> u64 {
        *waiter.marked_as.get_or_init(|| {
            let mut pops = lock(&self.0);
            let id = now.0.max(pops.last_id + 1);
            pops.last_id = id;
            pops.blocked.insert(id, Arc::clone(waiter));
            id
        })
    }

    /// Notes the end of a wait. A pop that was withdrawn may run again, so its outcome is open.
    pub(super) fn on_removed(&self, waiter: &Waiter) {
        let Some(&id) = waiter.marked_as.get() else { return };
        let mut pops = lock(&self.0);
        if pops.blocked.remove(&id).is_some() && waiter.state() == State::TimedOut {
            if pops.ended.len() == ENDED_MAX {
                pops.ended.pop_front();
            }
            pops.ended.push_back(id);
        }
    }

    /// Ends and forgets a pop. Returns true if it has certainly taken no element.
    pub(crate) fn end(&self, id: u64, post: &dyn Post) -> bool {
        let mut pops = lock(&self.0);
        let Some(waiter) = pops.blocked.remove(&id) else {
            let at = pops.ended.iter().rposition(|ended| *ended == id);
            return at.and_then(|at| pops.ended.remove(at)).is_some();
        };
        drop(pops);
        if waiter.claim(State::TimedOut) {
            post.post(waiter.address.worker, Mail::Resume(waiter.address));
        }
        waiter.state() == State::TimedOut
    }
}
