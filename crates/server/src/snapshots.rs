//! The snapshot thread. It works without a pause until the [`Pacer`] finds that the rest of the
//! node needs the core or the disk. It rests only between steps, when it holds no lock.

mod meter;
mod pacer;

use std::thread;
use std::time::{Duration, Instant};

use trefoil_log::FsDisk;
use trefoil_replica::Replica;
use trefoil_replica::storage::snapshot::{CHECK_INTERVAL, Pace, Snapshotter};

use crate::background::lower_thread_priority;
use meter::Meter;
use pacer::Pacer;

/// Runs until the node stops.
pub(crate) fn run(replica: &Replica, mut snapshotter: Snapshotter<FsDisk>) {
    lower_thread_priority();
    while replica.snapshots.wait(CHECK_INTERVAL) {
        if snapshotter.step() != Pace::Idle {
            complete(replica, &mut snapshotter);
        }
    }
    // Damaged files can be repaired only while the data is still in memory.
    complete(replica, &mut snapshotter);
}

/// Advances the running snapshot and the scrubber until both are idle.
fn complete(replica: &Replica, snapshotter: &mut Snapshotter<FsDisk>) {
    let mut pacer = Pacer::new(meter::capacity(&replica.settings));
    let mut meter = Meter::start(&replica.log);
    let mut overslept = Duration::ZERO;
    loop {
        let (begun, slice) = (Instant::now(), pacer::slice(overslept));
        let mut pace = snapshotter.step();
        while pace == Pace::Working && begun.elapsed() < slice {
            pace = snapshotter.step();
        }
        if let Some(usage) = meter.sample() {
            pacer.on_usage(usage);
        }
        overslept = match pace {
            Pace::Idle => return,
            Pace::Working => sleep(pacer.rest(begun.elapsed())),
            Pace::Wait(time) => sleep(time),
        };
    }
}

/// Returns how much longer than `time` the thread did not run.
fn sleep(time: Duration) -> Duration {
    if time.is_zero() {
        return Duration::ZERO;
    }
    let begun = Instant::now();
    thread::sleep(time);
    begun.elapsed().saturating_sub(time)
}
