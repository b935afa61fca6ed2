//! Operator requests to the control plane. A command submits one, and its connection waits until
//! the control thread stores the result.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use trefoil_cluster::control::{Done, Request, RequestError};

/// The limit on queued requests, and on unclaimed results.
const KEPT_MAX: usize = 256;

/// The result of a request.
pub type Answer = Result<Done, RequestError>;

/// A request that is queued for the control thread.
pub struct QueuedRequest<R = Request> {
    /// Its id on this node.
    pub id: u64,
    /// The requested operation.
    pub request: R,
}

/// A bounded queue of requests, and their unclaimed results.
pub struct Requests<R = Request, A = Answer>(Mutex<All<R, A>>);

struct All<R, A> {
    last: u64,
    asked: VecDeque<QueuedRequest<R>>,
    answers: BTreeMap<u64, A>,
}

impl<R, A> Default for Requests<R, A> {
    fn default() -> Self {
        Requests(Mutex::new(All { last: 0, asked: VecDeque::new(), answers: BTreeMap::new() }))
    }
}

impl<R, A> Requests<R, A> {
    /// Queues a request and returns its id, or `None` if full. The caller wakes the control thread.
    pub fn ask(&self, request: R) -> Option<u64> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.asked.len() >= KEPT_MAX {
            return None;
        }
        all.last += 1;
        let id = all.last;
        all.asked.push_back(QueuedRequest { id, request });
        Some(id)
    }

    /// Takes the oldest queued request. Called by the control thread.
    pub fn take(&self) -> Option<QueuedRequest<R>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).asked.pop_front()
    }

    /// Stores a result. The caller wakes the waiting connections.
    pub fn answer(&self, id: u64, answer: A) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.answers.insert(id, answer);
        // Evict old results, whose clients have probably disconnected.
        while all.answers.len() > KEPT_MAX {
            all.answers.pop_first();
        }
    }

    /// Takes a request's result, if it is ready.
    pub fn fetch(&self, id: u64) -> Option<A> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).answers.remove(&id)
    }
}
