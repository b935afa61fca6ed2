//! The thread that defragments the keyspace and returns free pages to the operating system.

mod schedule;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_clock::Lsn;
use trefoil_node::node::{Allocator as _, Node};
use trefoil_replica::exclusive::Seat;
use trefoil_store::defrag::DefragPass;
use trefoil_store::index::free_retired;
use trefoil_store::mover::Mover;

use crate::allocator::{Jemalloc, Slabs, decay};
use crate::clock::uptime_ms;
use crate::spawn::spawn;
use schedule::{Fragmentation, Schedule};

/// The time between two measurements.
const INTERVAL: Duration = Duration::from_millis(100);
/// The same once there has been no write for this long.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The work between two pauses.
const SLICE: Duration = Duration::from_micros(500);

/// Starts the thread, which runs until the process ends.
pub(crate) fn start(node: &Arc<Node>) -> Result<()> {
    node.memory.allocator.get_or_init(|| &Jemalloc);
    let node = Arc::clone(node);
    spawn::<()>("defrag".into(), move || run(&node)).map(drop)
}

fn run(node: &Node) -> ! {
    let (slabs, mut schedule, mut pass) = (Slabs::for_this_thread(), Schedule::default(), None);
    let mut written = (Lsn::ZERO, Instant::now());
    loop {
        free_retired();
        decay();
        let fragmentation = measure(node);
        if !node.replica.settings.active_defrag.load(Relaxed) {
            pass = None;
        } else if pass.is_none() && schedule.is_due(fragmentation, uptime_ms()) {
            pass = Some(DefragPass::default());
        }
        let percent = if pass.is_some() { fragmentation.cpu_percent() } else { 0 };
        node.memory.defrag_percent.store(percent.into(), Relaxed);
        if pass.is_none() {
            let last = node.replica.keyspace.sequencer().last_lsn();
            if last != written.0 {
                written = (last, Instant::now());
            }
            sleep(if written.1.elapsed() < IDLE_INTERVAL { INTERVAL } else { IDLE_INTERVAL });
        } else if pass.take_if(|pass| !work(node, pass, &slabs, percent)).is_some() {
            schedule.on_finished(measure(node), uptime_ms());
        }
    }
}

fn measure(node: &Node) -> Fragmentation {
    let stats = Jemalloc.stats();
    Fragmentation {
        bytes: stats.fragmentation_bytes(),
        allocated: stats.allocated,
        headroom: node.replica.keyspace.headroom(),
    }
}

/// Works for `percent` of one interval. Returns whether the pass continues.
fn work(node: &Node, pass: &mut DefragPass, slabs: &Slabs, percent: u32) -> bool {
    let (end, mut mover, mut continues) = (Instant::now() + INTERVAL, Mover::new(slabs), true);
    let mut gate = node.replica.gate_handle(Seat::Defrag);
    while continues && Instant::now() < end {
        let begun = Instant::now();
        gate.begin(&node.replica.exclusive);
        while gate.is_inside() && continues && begun.elapsed() < SLICE {
            continues = pass.step(&node.replica.keyspace, &mut mover);
        }
        node.replica.wake(gate.end(&node.replica.exclusive));
        sleep(SLICE * (100 - percent) / percent);
    }
    node.memory.defrag_hits.fetch_add(mover.moved, Relaxed);
    node.memory.defrag_misses.fetch_add(mover.kept, Relaxed);
    continues
}
