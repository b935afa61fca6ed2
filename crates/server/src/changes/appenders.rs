//! One thread for each slot that this node appends for, or moves past records without events.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;

use trefoil_clock::SortedMap;
use trefoil_node::changes::{FeedHost as _, SlotDriver};
use trefoil_node::node::Node;
use trefoil_replica::feed::change_slots::Slot;
use trefoil_replica::threads;

use super::host::ThreadHost;

/// The threads of this node, by the id of their slot. Dropping this stops and joins them.
#[derive(Default)]
pub(crate) struct Appenders {
    threads: SortedMap<u64, JoinHandle<()>>,
    is_stopping: Arc<AtomicBool>,
}

impl Appenders {
    /// Starts the threads that are needed and not running. Each one ends by itself.
    pub(crate) fn on_tick(&mut self, node: &Arc<Node>) {
        self.threads.retain(|_, thread| !thread.is_finished());
        for slot in node.replica.change_slots().iter() {
            if self.threads.contains_key(&slot.id) || !SlotDriver::is_needed(node, slot) {
                continue;
            }
            let (shared, owned, stop) =
                (Arc::clone(node), slot.clone(), Arc::clone(&self.is_stopping));
            match threads::spawn("changes-into", move || run(&shared, &owned, stop)) {
                Ok(thread) => drop(self.threads.insert(slot.id, thread)),
                Err(error) => {
                    node.slot_errors.set(slot.id, Some(format!("cannot start a thread: {error}")));
                }
            }
        }
    }
}

impl Drop for Appenders {
    fn drop(&mut self) {
        self.is_stopping.store(true, Relaxed);
        std::mem::take(&mut self.threads).into_values().for_each(|thread| drop(thread.join()));
    }
}

fn run(node: &Arc<Node>, slot: &Slot, is_stopping: Arc<AtomicBool>) {
    let mut host = ThreadHost::new(node, is_stopping);
    if let Some(mut driver) = SlotDriver::new(node, slot, host.now()) {
        host.run(|host| driver.step(host));
    }
}
