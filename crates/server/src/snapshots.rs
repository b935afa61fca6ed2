//! The snapshot thread: takes snapshots when somebody asks or one is due, gently.
//!
//! It works in slices and rests twice as long as it worked, so that even on one core the workers have
//! most of it.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use trefoil_clock::Lsn;
use trefoil_log::FsDisk;
use trefoil_node::mail::Mail;
use trefoil_node::node::Node;
use trefoil_replica::replication::PeerCommand;
use trefoil_replica::snapshot::{Finished, Snapshot, Step, due};
use trefoil_replica::snapshot_status::SnapshotWork;

use crate::allocator::MetadataWatch;
use crate::background::make_room_for_others;
use crate::clock::wall_ms;

/// How often it is looked whether a snapshot is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Work between two rests: about what a request may have to wait for its core.
const SLICE: Duration = Duration::from_micros(50);
/// How long to wait for the gate, and for the log.
const GATE_WAIT: Duration = Duration::from_micros(200);
const LOG_WAIT: Duration = Duration::from_millis(10);

/// What the thread needs.
pub(crate) struct Snapshots {
    pub(crate) node: Arc<Node>,
    pub(crate) disk: FsDisk,
    pub(crate) workers: usize,
}

impl Snapshots {
    /// Runs until the node stops. `covered`: up to where the snapshot goes that was loaded.
    pub(crate) fn run(self, covered: Lsn) {
        let status = &self.node.snapshots;
        status.on_start(wall_ms(), covered);
        make_room_for_others();
        // A snapshot compacts the metadata that it writes, which allocates on this thread.
        let mut metadata = MetadataWatch::default();
        loop {
            metadata.poll(&self.node.keyspace);
            trefoil_replica::export::expire(&self.node, wall_ms());
            let take = match status.wait(LOOK_EVERY) {
                SnapshotWork::Stop => return,
                SnapshotWork::Take => true,
                SnapshotWork::Nothing => due(&self.node, wall_ms()).is_some(),
            };
            if take {
                self.take(&mut metadata);
            }
        }
    }

    fn take(&self, metadata: &mut MetadataWatch) {
        let status = &self.node.snapshots;
        let log_bytes = self.node.log.bytes_logged();
        if !status.on_begun(wall_ms()) {
            return;
        }
        let covered = match self.try_take(metadata) {
            Ok(Some(finished)) => {
                tracing::info!("saved a snapshot at record {}", finished.start_lsn);
                Some((finished.start_lsn, log_bytes))
            }
            Ok(None) => None,
            Err(error) => {
                tracing::error!("snapshot failed; the write-ahead log still has all data: {error}");
                None
            }
        };
        status.on_finished(wall_ms(), covered);
        self.node.replication.orders.put(PeerCommand::SnapshotEnded);
        self.node.post.wake_peers();
        for worker in 0..self.workers {
            self.node.post.post(worker as u32, Mail::Wake);
        }
    }

    /// None: the node stops.
    fn try_take(&self, metadata: &mut MetadataWatch) -> io::Result<Option<Finished>> {
        let mut snapshot = loop {
            if self.node.snapshots.is_cancelled() {
                return Ok(None);
            }
            let begun = Snapshot::begin(&self.node.replica, self.disk.clone())?;
            match begun {
                Some(snapshot) => break snapshot,
                None => thread::sleep(GATE_WAIT),
            }
        };
        let mut slice = Instant::now();
        loop {
            metadata.poll(&self.node.keyspace);
            let rest = match snapshot.step() {
                Ok(Step::Done(finished)) => return Ok(Some(finished)),
                Ok(Step::Working) if slice.elapsed() < SLICE => continue,
                Ok(Step::Working) => slice.elapsed() * 2,
                Ok(Step::Blocked) => GATE_WAIT,
                Ok(Step::Syncing) => LOG_WAIT,
                Err(error) => {
                    snapshot.abandon()?;
                    return Err(error);
                }
            };
            if self.node.snapshots.is_cancelled() {
                snapshot.abandon()?;
                return Ok(None);
            }
            thread::sleep(rest);
            slice = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{EpochTable, Hlc, NodeId};
    use trefoil_config::settings::{Fsync, Settings};
    use trefoil_log::{ClusterId, Identity};
    use trefoil_node::mail::Post;
    use trefoil_replica::exclusive::GateHandle;
    use trefoil_replica::wal::LogQueue;
    use trefoil_store::{KeyHasher, Keyspace, Sequencer};

    use super::*;

    struct NoPost;

    impl Post for NoPost {
        fn post(&self, _: u32, _: Mail) {}
    }

    /// Fails, by never ending, if only a snapshot that has begun looks for the stop.
    #[test]
    fn a_stop_ends_the_wait_for_the_gate() {
        let dir = tempfile::tempdir().expect("a directory");
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
        let keyspace = Keyspace::new(KeyHasher::new(7), sequencer, 2);
        let log = Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO));
        let identity = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let place = (identity, EpochTable::default());
        trefoil_admin::install_commands();
        let node = Node::new(keyspace, log, place, 1, Settings::default(), Arc::new(NoPost));
        let node = Arc::new(node);
        assert!(GateHandle::new(0).try_exclusive(&node.exclusive), "and it stays so");
        node.snapshots.stop();
        let snapshots =
            Snapshots { node, disk: FsDisk::open(dir.path()).expect("a directory"), workers: 1 };
        assert_eq!(
            snapshots.try_take(&mut MetadataWatch::default()).expect("nothing is written"),
            None
        );
    }
}
