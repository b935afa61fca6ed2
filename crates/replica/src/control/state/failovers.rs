//! Tracks the asynchronous FAILOVER that a client started on this node. One runs at a time.

use std::sync::{Mutex, PoisonError};

use trefoil_clock::Epoch;
use trefoil_cluster::control::ControlView;
use trefoil_cluster::controller::Stage;
use trefoil_cluster::state::Granted;

use super::{Answer, Requests};

/// The `master_failover_state` of INFO.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailoverState {
    /// No failover is in progress.
    None,
    /// The successor is catching up.
    WaitingForSync,
    /// The old leader has resigned, and its successor has not started.
    InProgress,
}

impl FailoverState {
    /// The value that INFO shows.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            FailoverState::None => "no-failover",
            FailoverState::WaitingForSync => "waiting-for-sync",
            FailoverState::InProgress => "failover-in-progress",
        }
    }

    /// Derives it from the replicated cluster state.
    #[must_use]
    pub fn seen_in(view: &ControlView) -> FailoverState {
        let revoked =
            view.state.shards.get(&view.shard).is_some_and(|it| it.granted == Granted::Revoked);
        match view.stage {
            _ if revoked => FailoverState::InProgress,
            Some(Stage::HandingOver { .. }) => FailoverState::WaitingForSync,
            _ => FailoverState::None,
        }
    }
}

/// The pending failover request and the result of the previous one.
#[derive(Default)]
pub struct Failovers(Mutex<All>);

#[derive(Default)]
struct All {
    /// The pending request's id, and the epoch in which it was made.
    asked: Option<(u64, Epoch)>,
    last: Option<Answer>,
}

impl Failovers {
    /// Records a request made during `epoch`.
    pub fn begin(&self, request: u64, epoch: Epoch) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *all = All { asked: Some((request, epoch)), last: None };
    }

    /// Polls for the result, which may arrive after the epoch has advanced to `present`.
    pub fn is_under_way(&self, requests: &Requests, present: Epoch) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((request, asked_in)) = all.asked else { return false };
        match requests.fetch(request) {
            Some(answer) => {
                *all = All { asked: None, last: Some(answer) };
                false
            }
            None => asked_in == present,
        }
    }

    /// The result of the last failover.
    pub fn last(&self) -> Option<Answer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).last.clone()
    }
}
