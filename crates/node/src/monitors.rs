//! MONITOR: connections that receive every command.
//!
//! A worker collects its lines during a turn and sends them at the end. One worker's commands are
//! therefore in order, and different workers' commands are in approximate time order.
//!
//! Invariant: nothing waits for a monitor. It is closed when more than 32 MiB are queued for its
//! worker, and its unread output has the same limit as a subscriber's.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_wire::resp::SharedBytes;

use crate::mail::{Address, Lines, Mail, Monitor, Post};

/// The most bytes that may be queued for a monitor.
const BYTES_MAX: usize = 32 << 20;

/// The connections in MONITOR mode.
#[derive(Default)]
pub struct Monitors(Mutex<Vec<Arc<Monitor>>>);

impl Monitors {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Monitor>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether there are no monitors.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Calls `run` with whether the list is empty, while holding its lock. The last caller
    /// therefore sees the last change.
    pub(crate) fn with_is_empty(&self, run: impl FnOnce(bool)) {
        let monitors = self.lock();
        run(monitors.is_empty());
    }

    /// Adds a connection, which must not be a monitor already.
    pub fn add(&self, address: Address) {
        self.lock().push(Arc::new(Monitor { address, under_way: AtomicUsize::new(0) }));
    }

    /// Removes a monitor.
    pub fn remove(&self, address: Address) {
        self.lock().retain(|monitor| monitor.address != address);
    }

    /// Sends lines to all monitors, and closes those that lag too far.
    pub fn show(&self, post: &dyn Post, lines: Vec<u8>) {
        let lines: SharedBytes = Arc::new(lines);
        self.lock().retain(|monitor| {
            let address = monitor.address;
            if monitor.under_way.fetch_add(lines.len(), Relaxed) + lines.len() > BYTES_MAX {
                tracing::warn!("closing client {}: it is too slow for MONITOR", address.id);
                post.post(address.worker, Mail::Kill(vec![address]));
                return false;
            }
            let lines = Lines { to: Arc::clone(monitor), lines: Arc::clone(&lines) };
            post.post(address.worker, Mail::Monitored(lines));
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Mailbox(Mutex<Vec<Mail>>);

    impl Post for Mailbox {
        fn post(&self, _: u32, mail: Mail) {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).push(mail);
        }
    }

    impl Mailbox {
        fn take(&self) -> Vec<Mail> {
            std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
        }
    }

    #[test]
    fn a_monitor_that_does_not_read_is_closed() {
        let (monitors, post) = (Monitors::default(), Mailbox::default());
        let [slow, quick] = [1, 2].map(|id| Address { worker: 0, slot: 0, id });
        monitors.add(slow);
        monitors.add(quick);
        let mut kept = Vec::new();
        for _ in 0..4 {
            monitors.show(&post, vec![b'x'; BYTES_MAX / 3]);
            for mail in post.take() {
                match mail {
                    Mail::Monitored(lines) if lines.address() == quick => {
                        assert_eq!(lines.take().len(), BYTES_MAX / 3);
                    }
                    other => kept.push(other),
                }
            }
        }
        assert_eq!(kept.len(), 4, "three batches of lines, then the kill");
        assert!(matches!(&kept[3], Mail::Kill(addresses) if *addresses == [slow]));
        monitors.remove(quick);
        assert!(monitors.is_empty());
    }
}
