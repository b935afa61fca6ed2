//! The snapshot thread. It works in slices and rests twice as long as it worked, so that the workers keep most of the
//! time even on one core.

use std::thread;
use std::time::{Duration, Instant};

use trefoil_log::FsDisk;
use trefoil_replica::Replica;
use trefoil_replica::snapshot::{CHECK_INTERVAL, Pace, Snapshotter};

use crate::allocator::MetadataWatch;
use crate::background::make_room_for_others;

/// The work between two rests, which is about how long a request may have to wait for its core.
const SLICE: Duration = Duration::from_micros(50);

/// Runs until the node stops.
pub(crate) fn run(replica: &Replica, mut snapshotter: Snapshotter<FsDisk>) {
    make_room_for_others();
    // A snapshot compacts the metadata that it writes, which allocates on this thread.
    let mut metadata = MetadataWatch::default();
    let mut pace = Pace::Idle;
    let mut slice = Instant::now();
    loop {
        metadata.poll(&replica.keyspace);
        let rests = pace != Pace::Working || slice.elapsed() >= SLICE;
        match pace {
            Pace::Idle if !replica.snapshots.wait(CHECK_INTERVAL) => return,
            Pace::Working if rests => thread::sleep(slice.elapsed() * 2),
            Pace::Wait(time) => thread::sleep(time),
            Pace::Idle | Pace::Working => {}
        }
        if rests {
            slice = Instant::now();
        }
        pace = snapshotter.step();
    }
}
