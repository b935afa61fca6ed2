//! The interface between the data path and the control plane. The control thread decides which node
//! leads, and the peer thread replicates data; they communicate through this shared state.
//!
//! A newer proposal supersedes an older one of its kind. Results are kept until fetched or evicted.

mod failovers;
mod lease;
mod live;
mod membership;
mod proposals;
mod requests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use trefoil_clock::{Epoch, SortedMap};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Timers};
use trefoil_log::mirror::Scrubbed;

pub use failovers::{FailoverState, Failovers};
pub use lease::Lease;
pub use live::LiveMembers;
pub use membership::{MemberStatus, Membership};
pub use proposals::{Electable, PendingProposals, Resigned, ShardStatus};
pub use requests::{Answer, QueuedRequest, Requests};

/// State shared with the control thread.
pub struct ControlPlane {
    /// A leader may reply only while it holds this lease.
    pub lease: Lease,
    /// Proposals from the peer thread.
    pub proposals: PendingProposals,
    /// Requests from operators.
    pub requests: Requests,
    /// The failover that this node's clients asked for.
    pub failovers: Failovers,
    /// The other members' status according to gossip.
    pub membership: Membership,
    /// The member table across regions or leaderless nodes.
    pub live: LiveMembers,
    /// A scrub's request for a check of the control log, which is the place for the result.
    pub log_check: Mutex<Option<Arc<OnceLock<Scrubbed>>>>,

    interim: AtomicBool,
    /// The most records that an asynchronous leader may be ahead of its best follower. `u64::MAX`
    /// means no limit.
    max_loss: AtomicU64,
    view: Mutex<Option<Arc<ControlView>>>,
    /// When this node saw the latest epochs granted, in milliseconds of the lease's clock.
    granted_at_ms: Mutex<SortedMap<Epoch, u64>>,
}

/// The number of epochs whose start time is remembered.
const EPOCH_TIMES_MAX: usize = 64;

impl Default for ControlPlane {
    fn default() -> ControlPlane {
        ControlPlane {
            lease: Lease::free(),
            proposals: PendingProposals::default(),
            requests: Requests::default(),
            failovers: Failovers::default(),
            membership: Membership::default(),
            live: LiveMembers::default(),
            log_check: Mutex::default(),

            interim: AtomicBool::new(false),
            max_loss: AtomicU64::new(u64::MAX),
            view: Mutex::default(),
            granted_at_ms: Mutex::default(),
        }
    }
}

impl ControlPlane {
    /// Whether this shard's leader is an interim one, which accepts no writes.
    #[must_use]
    pub fn is_interim(&self) -> bool {
        self.interim.load(Ordering::Acquire)
    }

    /// Set by the control thread, before it passes on the epoch's directive.
    pub fn set_interim(&self, interim: bool) {
        self.interim.store(interim, Ordering::Release);
    }

    /// The latest replicated cluster state, if known yet.
    #[must_use]
    pub fn view(&self) -> Option<Arc<ControlView>> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Set by the control thread.
    pub fn set_view(&self, view: Arc<ControlView>) {
        self.note_epoch_grant(&view);
        let policy = view.state.keyspaces.get(DEFAULT_KEYSPACE).filter(|_| view.state.is_managed());
        let max_loss = policy.and_then(|policy| policy.max_loss);
        self.max_loss.store(max_loss.unwrap_or(u64::MAX), Ordering::Release);
        *self.view.lock().unwrap_or_else(PoisonError::into_inner) = Some(view);
    }

    /// The cluster's timer policy, or the default one.
    #[must_use]
    pub fn timers(&self) -> Timers {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        view.as_ref().map(|view| view.state.timers).unwrap_or_default()
    }

    /// The most records that a failover may lose under asynchronous replication, if limited.
    pub(crate) fn max_loss(&self) -> Option<u64> {
        Some(self.max_loss.load(Ordering::Acquire)).filter(|&records| records != u64::MAX)
    }

    /// Records when a new epoch was granted. The age of an epoch that predates this process is
    /// unknown.
    fn note_epoch_grant(&self, view: &ControlView) {
        let epoch = |view: &ControlView| view.state.shards.get(&view.shard).map(|it| it.epoch);
        let before = self.view().and_then(|before| epoch(&before));
        if let (Some(before), Some(epoch)) = (before, epoch(view))
            && before < epoch
        {
            let mut times = self.granted_at_ms.lock().unwrap_or_else(PoisonError::into_inner);
            times.insert(epoch, self.lease.now_ms());
            if times.len() > EPOCH_TIMES_MAX {
                times.pop_first();
            }
        }
    }

    /// Milliseconds since this node learned of `epoch`, or `None` if that was before it started.
    pub fn epoch_age_ms(&self, epoch: Epoch) -> Option<u64> {
        let times = self.granted_at_ms.lock().unwrap_or_else(PoisonError::into_inner);
        Some(self.lease.now_ms().saturating_sub(*times.get(&epoch)?))
    }
}
