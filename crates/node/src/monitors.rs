//! MONITOR: connections that are shown every command.
//!
//! A worker collects what it shows during a turn and hands it over at its end, so the commands of a
//! worker are in their order, and those of several workers about in that of time.
//!
//! Invariant: nobody waits for a monitor. What its worker has not taken yet is bounded; beyond
//! 32 MiB it is closed, and what it has not read is bounded as for subscribers.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_wire::resp::SharedBytes;

use crate::mail::{Address, Lines, Mail, Monitor, Post};

/// Bytes that may be on their way to a monitor.
const BYTES_MAX: usize = 32 << 20;

/// All that are there.
#[derive(Default)]
pub struct Monitors(Mutex<Vec<Arc<Monitor>>>);

impl Monitors {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Monitor>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Runs something that depends on whether there is none. Who comes or goes meanwhile waits, so the last one
    /// to run has seen the last change.
    pub(crate) fn while_none_comes(&self, run: impl FnOnce(bool)) {
        let monitors = self.lock();
        run(monitors.is_empty());
    }

    /// A connection is to be shown every command from now on. It must not be one of them yet.
    pub fn add(&self, address: Address) {
        self.lock().push(Arc::new(Monitor { address, under_way: AtomicUsize::new(0) }));
    }

    /// It is not any more.
    pub fn remove(&self, address: Address) {
        self.lock().retain(|monitor| monitor.address != address);
    }

    /// Shows lines to all of them, and closes those that are too far behind.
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
    fn a_monitor_that_takes_nothing_is_closed() {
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
        assert_eq!(kept.len(), 4, "three times lines, then the end");
        assert!(matches!(&kept[3], Mail::Kill(addresses) if *addresses == [slow]));
        monitors.remove(quick);
        assert!(monitors.is_empty());
    }
}
