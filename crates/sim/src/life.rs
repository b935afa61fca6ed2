//! One life of a node, from its start to a crash or stop. The simulation steps its workers, its log
//! driver and its snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use trefoil_clock::{Hlc, Lsn, NodeId};
use trefoil_config::settings::{Fsync, Settings};
use trefoil_log::{BootId, ClusterId, FaultDisk, Identity, WriterOptions};
use trefoil_node::mail::{Mail, Post};
use trefoil_node::node::Node;
use trefoil_replica::storage::data_dir::stream;
use trefoil_replica::storage::recovery::{Loaded, Report, StartError, StartOptions, load_into};
use trefoil_replica::storage::snapshot::{Snapshot, Step};
use trefoil_replica::storage::wal::{LogDriver, LogFailure, LogHealth, LogQueue, Turn};
use trefoil_store::expiry::{ExpiryCursor, expire_step};
use trefoil_store::record::{Effect, LogBatch};
use trefoil_store::txn::{StripeId, Txn, Writer};
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

use crate::data::{Line, Shown, draw_line};
use crate::model::{Change, DBS, State, Transaction, contents};
use crate::rng::Rng;

/// The number of workers. Their records interleave in the log.
pub(crate) const WORKERS: usize = 2;

/// How a node is set up.
#[derive(Clone, Copy)]
pub(crate) struct Setting<'s> {
    pub(crate) fsync: Fsync,
    /// The machine's boot. Without one, the node keeps no `log.end`.
    pub(crate) boot: Option<BootId>,
    /// The node's simulated clock, in milliseconds.
    pub(crate) now_ms: &'s Arc<AtomicU64>,
}

struct NoPost;

impl Post for NoPost {
    fn post(&self, _worker: u32, _mail: Mail) {}
}

/// A running node without threads: the caller steps its writers, log driver and snapshot.
pub(crate) struct Life {
    pub(crate) node: Arc<Node>,
    disk: FaultDisk,
    driver: LogDriver<FaultDisk>,
    writers: Vec<Writer>,
    snapshot: Option<Snapshot<FaultDisk>>,
    expiry: ExpiryCursor,
    /// The log has failed permanently, so a real process would have exited.
    lost: bool,
}

impl Life {
    /// Starts a node by recovering from `disk`.
    pub(crate) fn begin(
        disk: &FaultDisk,
        Setting { fsync, boot, now_ms }: Setting<'_>,
        rng: &mut Rng,
    ) -> Result<(Life, Report), StartError> {
        let identity = Identity { node: NodeId(7), cluster: ClusterId(8) };
        let log = WriterOptions {
            segment_bytes: 2_048 << rng.below(4),
            buffer_bytes: 1_024 << rng.below(6),
            boot,
            ..WriterOptions::default()
        };
        let seed = rng.roll();
        let hasher = KeyHasher::new(seed);
        let options = StartOptions { identity, hasher, tallies: WORKERS + 1, log };
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
        let keyspace = Keyspace::new(hasher, sequencer, options.tallies);
        let settings = Settings::default();
        settings.fsync.store(fsync as u8, Relaxed);
        let mut loaded = load_into(&keyspace, disk.clone(), &options)?;
        loaded.lead()?;
        let Loaded { writer, report } = loaded;
        let queue = Arc::new(LogQueue::new(fsync, writer.appended(stream())));
        let (epoch, post) = (report.epoch, Arc::new(NoPost));
        let place = (identity, report.epochs.clone());
        trefoil_admin::install_commands();
        let node = Node::new(keyspace, Arc::clone(&queue), place, WORKERS, settings, post);
        node.replica.lead_alone();
        let clock = Arc::clone(now_ms);
        let driver = LogDriver::new(queue, writer, epoch, Box::new(|_| {}))
            .with_clock(Arc::new(move || Duration::from_millis(clock.load(Relaxed))));
        // Documents draw their ids from a writer's generator, so no two writers may share a seed.
        let writer = |worker| Writer::new(worker, (seed as u32).wrapping_add(worker as u32));
        let life = Life {
            node: Arc::new(node),
            disk: disk.clone(),
            driver,
            writers: (0..WORKERS).map(writer).collect(),
            snapshot: None,
            expiry: ExpiryCursor::default(),
            lost: false,
        };
        Ok((life, report))
    }

    /// Returns the contents of all databases.
    pub(crate) fn contents(&self) -> State {
        contents(&self.node.replica.keyspace)
    }

    /// The last LSN that was assigned.
    pub(crate) fn last_lsn(&self) -> u64 {
        self.node.replica.keyspace.sequencer().last_lsn().0
    }

    /// Whether writes are refused.
    pub(crate) fn refuses(&self) -> bool {
        self.node.replica.log.health() != LogHealth::Writing
    }

    /// Runs commands in one transaction on a random worker. Returns its LSN if it wrote a record.
    fn run(&mut self, now_ms: u64, db: u8, lines: &[Line], rng: &mut Rng) -> Option<Lsn> {
        let writer = &mut self.writers[rng.below(WORKERS as u64) as usize];
        writer.now_ms = now_ms;
        let keyspace = &self.node.replica.keyspace;
        let keys = lines.iter().flat_map(Line::keys);
        let mut stripes =
            keys.map(|name| StripeId::of(keyspace, db, &keyspace.key(&name))).collect();
        let mut txn = Txn::several(keyspace, writer, db, &mut stripes);
        lines.iter().for_each(|line| line.run(&mut txn, db));
        txn.commit().written
    }

    /// Runs a random transaction on a random worker. Returns its LSN if it wrote a record, and the
    /// resulting changes for the model.
    pub(crate) fn transact(&mut self, now_ms: u64, rng: &mut Rng) -> (Option<Lsn>, Vec<Change>) {
        let db = rng.below(DBS as u64) as u8;
        if rng.one_in(40) {
            let writer = &mut self.writers[rng.below(WORKERS as u64) as usize];
            writer.now_ms = now_ms;
            let mut txn = Txn::exclusive(&self.node.replica.keyspace, writer, db);
            let change = if rng.one_in(2) {
                txn.flush(db);
                Change::Flush(db.into())
            } else {
                txn.swap(0, 1);
                Change::Swap
            };
            return (txn.commit().written, vec![change]);
        }
        let lines: Vec<Line> =
            (0..1 + rng.below(3)).map(|_| Line::new(draw_line(now_ms, rng))).collect();
        let keys: BTreeSet<Vec<u8>> = lines.iter().flat_map(Line::keys).collect();
        let written = self.run(now_ms, db, &lines, rng);
        (written, keys.into_iter().map(|key| self.became(db, key)).collect())
    }

    fn became(&self, db: u8, key: Vec<u8>) -> Change {
        let shown = Shown::of(&self.node.replica.keyspace, db, &key);
        Change::Became(db.into(), key, shown)
    }

    /// Runs up to `steps` steps of active expiry, stopping at the first that deletes something.
    /// Returns one transaction per key, because each key gets its own record.
    pub(crate) fn expire(&mut self, now_ms: u64, steps: u64) -> Vec<Transaction> {
        let (writer, keyspace) = (&mut self.writers[0], &self.node.replica.keyspace);
        writer.now_ms = now_ms;
        let (from, before) = (writer.log.len(), keyspace.sequencer().last_lsn().0);
        for _ in 0..steps {
            if expire_step(keyspace, writer, &mut self.expiry, 0, 1).deleted > 0 {
                break;
            }
        }
        let records = self.writers[0].log.batch().effects_from(from);
        let transactions = (before + 1..).zip(records).map(|(lsn, mut effects)| {
            let effect = Effect::decode(&mut effects).expect("it was encoded just now");
            let (table, key) = effect.key().expect("what expires is a key's");
            let changes = vec![self.became(keyspace.db_of(table), key.to_vec())];
            Transaction { lsn, changes, published_ms: None }
        });
        transactions.collect()
    }

    /// Ends a worker's turn by queueing its records for the log. Returns the batch's runs without
    /// their bytes, or `None` if the worker had no records.
    pub(crate) fn publish(&mut self, worker: usize) -> Option<LogBatch> {
        let writer = &mut self.writers[worker];
        if writer.log.is_empty() {
            return None;
        }
        let batch = writer.log.take(LogBatch::default());
        let shown = LogBatch { runs: batch.runs.clone(), bytes: Vec::new() };
        self.node.replica.log.push(batch);
        Some(shown)
    }

    /// Runs one turn of the log thread.
    fn drive(&mut self) -> Result<Turn, LogFailure> {
        self.driver.turn()
    }

    /// Runs one turn of the log thread, and records a failure for `is_lost`.
    pub(crate) fn drive_or_note_the_loss(&mut self) {
        self.lost |= self.drive().is_err();
    }

    /// A worker writes the queued records at the end of its turn.
    pub(crate) fn write_inline(&mut self) {
        self.lost |= self.driver.write_inline().is_err();
    }

    /// The last record whose reply may have been sent.
    pub(crate) fn released(&self) -> u64 {
        self.node.replica.released().0.min(self.last_lsn())
    }

    /// Whether the log has failed, so that a real process would have exited.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost
    }

    /// Advances the running snapshot by up to `steps` steps, or starts one if none is running.
    pub(crate) fn work_on_snapshot(&mut self, steps: u64) {
        for _ in 0..steps {
            let Some(snapshot) = &mut self.snapshot else {
                let begun = Snapshot::begin(&self.node.replica, self.disk.clone());
                self.snapshot = begun.ok().flatten();
                return;
            };
            match snapshot.step() {
                Ok(Step::Done(_)) => {
                    self.snapshot = None;
                    return;
                }
                Ok(_) => {}
                Err(_) => {
                    // The disk is full or powered off. The next start removes the partial file.
                    let _ = self.snapshot.take().map(Snapshot::abandon);
                    return;
                }
            }
        }
    }

    /// Shuts down gracefully, as on a signal. Returns whether the clean-stop marker was written.
    pub(crate) fn stop(&mut self) -> bool {
        for worker in 0..WORKERS {
            self.publish(worker);
        }
        self.node.replica.log.stop(trefoil_replica::storage::wal::Stop::Clean);
        for _ in 0..10 {
            match self.drive() {
                Ok(Turn::Stopped) => return true,
                Ok(Turn::Continue | Turn::Asked(..)) => {}
                Err(_) => return false,
            }
        }
        false
    }

    /// The last LSN written to the operating system, and the last durable LSN.
    pub(crate) fn progress(&self) -> (Lsn, Lsn) {
        (self.node.replica.log.appended(), self.node.replica.log.durable())
    }
}
