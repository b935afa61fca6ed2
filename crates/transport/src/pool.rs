//! A bounded set of connections in which a newcomer displaces the one that has been idle longest.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

/// The connections of one listener.
#[derive(Clone)]
pub struct Pool {
    capacity: usize,
    /// Only a connection that has been idle this long is evicted. With `None`, a busy one is if no
    /// other is idle.
    idle_min: Option<Duration>,
    members: Arc<Mutex<Members>>,
}

#[derive(Default)]
struct Members {
    last_id: u64,
    by_id: BTreeMap<u64, Member>,
}

struct Member {
    is_busy: bool,
    since: Instant,
    waker: Option<Waker>,
}

/// One connection's place in a pool, until this is dropped.
pub struct Place {
    pool: Pool,
    id: u64,
}

impl Pool {
    /// A pool that always has room for a newcomer.
    #[must_use]
    pub fn new(capacity: usize) -> Pool {
        Pool { capacity, idle_min: None, members: Arc::default() }
    }

    /// Evicts only connections that have been idle for this long.
    #[must_use]
    pub fn evicting_after(self, idle: Duration) -> Pool {
        Pool { idle_min: Some(idle), ..self }
    }

    /// Adds an idle connection. Returns `None` if the pool is full and none may be evicted.
    #[must_use]
    pub fn admit(&self) -> Option<Place> {
        let mut members = self.lock();
        if members.by_id.len() >= self.capacity {
            let oldest = members.by_id.iter().min_by_key(|(_, it)| (it.is_busy, it.since));
            let may_go = |it: &Member| {
                self.idle_min.is_none_or(|min| !it.is_busy && it.since.elapsed() >= min)
            };
            let id = *oldest.filter(|(_, it)| may_go(it))?.0;
            members.by_id.remove(&id).and_then(|it| it.waker).into_iter().for_each(Waker::wake);
        }
        members.last_id += 1;
        let id = members.last_id;
        members.by_id.insert(id, Member { is_busy: false, since: Instant::now(), waker: None });
        Some(Place { pool: self.clone(), id })
    }

    fn lock(&self) -> MutexGuard<'_, Members> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    /// Records that the connection has begun or finished a request.
    pub fn set_busy(&self, is_busy: bool) {
        if let Some(member) = self.pool.lock().by_id.get_mut(&self.id) {
            (member.is_busy, member.since) = (is_busy, Instant::now());
        }
    }

    /// Runs `work` until it ends or the connection is evicted, which gives `None`.
    pub async fn unless_evicted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        poll_fn(|context| {
            match self.pool.lock().by_id.get_mut(&self.id) {
                Some(member) => member.waker = Some(context.waker().clone()),
                None => return Poll::Ready(None),
            }
            work.as_mut().poll(context).map(Some)
        })
        .await
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.pool.lock().by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_evicted(place: &Place) -> bool {
        !place.pool.lock().by_id.contains_key(&place.id)
    }

    #[test]
    fn idle_connections_go_before_busy_ones() {
        let pool = Pool::new(2);
        let [busy, idle] = [(); 2].map(|()| pool.admit().expect("there is room"));
        busy.set_busy(true);
        let third = pool.admit().expect("it displaces one");
        assert!(is_evicted(&idle) && !is_evicted(&busy));
        third.set_busy(true);
        let _fourth = pool.admit().expect("it displaces one");
        assert!(is_evicted(&busy) && !is_evicted(&third));
    }

    #[test]
    fn recently_used_connections_can_be_protected() {
        let pool = Pool::new(1).evicting_after(Duration::from_secs(3_600));
        let first = pool.admit().expect("there is room");
        assert!(pool.admit().is_none());
        drop(first);
        assert!(pool.admit().is_some());
    }
}
