//! The durability simulation: one node runs several times on the same disk. Each life ends in a
//! crash or a clean stop, and the recovered data is compared with a model after every restart.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use trefoil_config::settings::Fsync;
use trefoil_log::{BootId, FaultDisk, FaultPlan};
use trefoil_replica::storage::recovery::{Report, StartError};

use crate::life::{Life, Setting, WORKERS};
use crate::model::{Model, Transaction, difference};
use crate::panics;
use crate::rng::Rng;

/// A deliberate defect, used to test that the checkers detect it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sabotage {
    /// No defect.
    Nothing,
    /// Replies are sent once the operating system has the record, even under `fsync always`.
    AcknowledgeWhenWritten,
    /// Replies are sent once their record is queued, before it is written.
    ReplyBeforeWrite,
    /// A transaction of several keys loses its last change.
    HalfTransactions,
}

/// A violated guarantee.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The seed that reproduces it.
    pub seed: u64,
    /// The simulation, as named by `--mode`.
    pub mode: &'static str,
    /// A description of the violation.
    pub what: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { seed, mode, what } = self;
        write!(f, "{what}\nreplay: cargo xtask sim --mode {mode} --seed {seed}")
    }
}

/// How a life ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    PowerLoss,
    /// The power fails in the middle of an operation: the disk stops accepting changes.
    PowerOff,
    Kill,
    Clean,
    /// The process is killed, and a bit on the disk flips while the node is down.
    Decay,
}

/// Counts of the situations that a run exercised, so that a test can check that the runs are not
/// vacuous.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Coverage {
    /// Starts from a snapshot and a log that does not begin at the first record.
    pub from_snapshot: u64,
    /// Records that crashes lost within the guarantees.
    pub records_lost: u64,
    /// Starts that were refused because of a damaged file.
    pub refusals: u64,
    /// Starts that reported a torn log tail or a rejected snapshot.
    pub warnings: u64,
    /// Times that writes were refused because the disk was full.
    pub disk_full: u64,
    /// Keys that active expiry deleted, or from which it deleted fields.
    pub expired: u64,
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        self.from_snapshot += other.from_snapshot;
        self.records_lost += other.records_lost;
        self.refusals += other.refusals;
        self.warnings += other.warnings;
        self.disk_full += other.disk_full;
        self.expired += other.expired;
    }
}

struct World {
    coverage: Coverage,
    seed: u64,
    sabotage: Sabotage,
    disk: FaultDisk,
    power_failures: u64,
    fsync: Fsync,
    now_ms: Arc<AtomicU64>,
    rng: Rng,
    model: Model,
    /// The longest time between two turns of the log thread in this life.
    gap_ms: u64,
    /// The disk was full or powered off in this life, so the time bound on lost writes does not
    /// apply.
    disturbed: bool,
}

/// How a life ended, and the range in which the last recovered LSN must lie.
struct Bounds {
    end: End,
    floor: u64,
    ceiling: u64,
    died_ms: u64,
}

/// Runs the simulation with one seed.
///
/// # Errors
/// A guarantee was violated.
pub fn run(seed: u64, sabotage: Sabotage) -> Result<Coverage, Failure> {
    panics::catch(|| simulate(seed, sabotage)).map_err(|what| Failure {
        seed,
        mode: "durability",
        what,
    })?
}

fn simulate(seed: u64, sabotage: Sabotage) -> Result<Coverage, Failure> {
    let mut rng = Rng::new(seed);
    let fsync = [Fsync::Always, Fsync::Everysec, Fsync::No][rng.below(3) as usize];
    let mut world = World {
        coverage: Coverage::default(),
        seed,
        sabotage,
        disk: FaultDisk::new(),
        power_failures: 0,
        fsync,
        now_ms: Arc::new(AtomicU64::new(0)),
        rng,
        model: Model::default(),
        gap_ms: 0,
        disturbed: false,
    };
    let mut bounds = Bounds { end: End::Clean, floor: 0, ceiling: 0, died_ms: 0 };
    for _ in 0..3 + world.rng.below(4) {
        let mut life = world.restart(&bounds)?;
        bounds = world.live(&mut life)?;
    }
    world.restart(&bounds)?;
    Ok(world.coverage)
}

impl World {
    fn fail<T>(&self, what: impl Into<String>) -> Result<T, Failure> {
        Err(Failure {
            seed: self.seed,
            mode: "durability",
            what: format!("fsync {}: {}", self.fsync.name(), what.into()),
        })
    }

    /// Starts the node again and compares it with the model.
    fn restart(&mut self, bounds: &Bounds) -> Result<Life, Failure> {
        let mut flipped = if bounds.end == End::Decay { self.flip_a_bit() } else { None };
        let mut started = self.begin();
        if let (Err(error), Some((name, byte, bit))) = (&started, &flipped) {
            if self.disk.contents(name).is_none() {
                return self.fail(format!("it refused to start, and yet {name} is gone: {error}"));
            }
            // A refused start changes nothing, so the node must start once the bit is restored.
            self.disk.flip_bit(name, *byte, *bit);
            flipped = None;
            self.coverage.refusals += 1;
            started = self.begin();
        }
        let (life, report) = match started {
            Ok(started) => started,
            Err(error) => {
                return self.fail(format!("after {:?} it does not start: {error}", bounds.end));
            }
        };
        let found = life.last_lsn();
        let Bounds { end, floor, ceiling, .. } = *bounds;
        let said = report.log.torn.is_some() || !report.rejected.is_empty();
        self.coverage.from_snapshot += u64::from(report.snapshot_lsn.0 > 0);
        self.coverage.warnings += u64::from(said);
        self.coverage.records_lost += ceiling.saturating_sub(found);
        // A flipped bit excuses no loss, because `log.end` exposes a damaged tail.
        if found > ceiling || found < floor {
            return self.fail(format!(
                "after {end:?} {flipped:?} the last record is {found}, it should be from {floor} to \
                 {ceiling}"
            ));
        }
        if end == End::Clean && !report.log.clean_stop && ceiling > 0 {
            return self.fail("a clean stop is not recognised");
        }
        if let Some(late) = self.lost_too_much(bounds, found) {
            return self.fail(format!("record {late} was handed over in time and is lost"));
        }
        let expected = self.model.state_at(found);
        if let Some(difference) = difference(&expected, &life.contents()) {
            return self.fail(format!("after {end:?}, at record {found}: {difference}"));
        }
        self.model.cut(found);
        Ok(life)
    }

    fn begin(&mut self) -> Result<(Life, Report), StartError> {
        let setting = Setting {
            fsync: self.fsync,
            boot: Some(BootId::of(Some(&self.power_failures.to_string()))),
            now_ms: &self.now_ms,
        };
        Life::begin(&self.disk, setting, &mut self.rng)
    }

    /// Checks the loss window of `fsync everysec`. Returns the first lost record that was published
    /// more than a second (plus two gaps between turns of the log thread) before the power failed.
    fn lost_too_much(&self, bounds: &Bounds, found: u64) -> Option<u64> {
        let applies = bounds.end == End::PowerLoss && self.fsync == Fsync::Everysec;
        if self.disturbed || !applies {
            return None;
        }
        let allowed_ms = 1_000 + 2 * self.gap_ms;
        let mut published = 0;
        for transaction in &self.model.since {
            published = published.max(transaction.published_ms?);
            if transaction.lsn > found && published + allowed_ms < bounds.died_ms {
                return Some(transaction.lsn);
            }
        }
        None
    }

    /// Runs one life to its end, and returns the bounds that the next recovery must meet.
    fn live(&mut self, life: &mut Life) -> Result<Bounds, Failure> {
        let end =
            [End::PowerLoss, End::PowerLoss, End::PowerOff, End::Kill, End::Clean, End::Decay]
                [self.rng.below(6) as usize];
        (self.gap_ms, self.disturbed) = (0, false);
        let steps = 10 + self.rng.below(150);
        let off_at = self.rng.below(steps);
        let (mut last_turn, mut full) = (self.now(), false);
        for step in 0..steps {
            if end == End::PowerOff && step == off_at {
                let last = self.disk.changes_done() + self.rng.below(40);
                self.disk.plan(FaultPlan { power_off_after: Some(last), ..FaultPlan::default() });
                self.disturbed = true;
            } else if end != End::PowerOff && self.rng.one_in(60) {
                full = !full;
                self.fill(full);
            }
            self.now_ms.fetch_add(self.rng.below(80), Relaxed);
            self.coverage.disk_full += u64::from(full && life.refuses());
            if self.step(life)? {
                self.gap_ms = self.gap_ms.max(self.now() - last_turn);
                last_turn = self.now();
            }
            if life.is_lost() {
                break;
            }
        }
        self.gap_ms = self.gap_ms.max(self.now() - last_turn);
        if full {
            self.fill(false);
        }
        self.end(life, end)
    }

    /// Makes the disk nearly full, or removes the capacity limit.
    fn fill(&mut self, full: bool) {
        self.disturbed = true;
        let capacity_bytes = full.then(|| self.disk.used_bytes() + self.rng.below(3_000));
        self.disk.plan(FaultPlan { capacity_bytes, ..FaultPlan::default() });
    }

    /// Performs one random action. Returns whether it was a turn of the log thread.
    fn step(&mut self, life: &mut Life) -> Result<bool, Failure> {
        match self.rng.below(11) {
            0..=4 if !life.refuses() => {
                let (written, mut changes) = life.transact(self.now(), &mut self.rng);
                let Some(lsn) = written else {
                    return match self.model.misses(&changes) {
                        Some(change) => self.fail(format!("{change:?} has no record")),
                        None => Ok(false),
                    };
                };
                if self.sabotage == Sabotage::HalfTransactions && changes.len() > 2 {
                    changes.pop();
                }
                self.model.add(Transaction { lsn: lsn.0, changes, published_ms: None });
                Ok(false)
            }
            10 if !life.refuses() => {
                let steps = self.rng.below(2_500);
                let expired = life.expire(self.now(), steps);
                self.coverage.expired += expired.len() as u64;
                expired.into_iter().for_each(|transaction| self.model.add(transaction));
                Ok(false)
            }
            5 | 6 => {
                let worker = self.rng.below(WORKERS as u64) as usize;
                self.publish(life, worker);
                if self.rng.one_in(2) {
                    life.write_inline();
                }
                Ok(false)
            }
            7 => {
                let steps = 1 + self.rng.below(1_500);
                life.work_on_snapshot(steps);
                Ok(false)
            }
            _ => {
                life.drive_or_note_the_loss();
                Ok(true)
            }
        }
    }

    fn publish(&mut self, life: &mut Life, worker: usize) {
        let now = self.now();
        let Some(batch) = life.publish(worker) else { return };
        for run in &batch.runs {
            let lsns = run.base.lsn.0..run.base.lsn.0 + u64::from(run.count);
            for transaction in self.model.since.iter_mut().rev() {
                if lsns.contains(&transaction.lsn) {
                    transaction.published_ms = Some(now);
                }
            }
        }
    }

    fn end(&mut self, life: &mut Life, end: End) -> Result<Bounds, Failure> {
        let died_ms = self.now();
        if end == End::Clean {
            let ceiling = life.last_lsn();
            if !life.stop() {
                return self.fail("the node can't stop cleanly on a disk that has room");
            }
            return Ok(Bounds { end, floor: ceiling, ceiling, died_ms });
        }
        let (written, durable) = life.progress();
        let acknowledged = match self.sabotage {
            Sabotage::AcknowledgeWhenWritten => written.0,
            Sabotage::ReplyBeforeWrite => {
                let queued = self.model.since.iter().take_while(|it| it.published_ms.is_some());
                queued.last().map_or(0, |transaction| transaction.lsn)
            }
            Sabotage::Nothing | Sabotage::HalfTransactions => life.released(),
        };
        let floor = match end {
            End::PowerLoss | End::PowerOff => {
                self.disk.crash(self.rng.roll());
                self.power_failures += 1;
                // P1: under `fsync always`, acknowledged writes survive a power failure.
                if self.fsync == Fsync::Always { acknowledged.max(durable.0) } else { durable.0 }
            }
            // P2: the operating system keeps what it has, synced or not.
            End::Kill | End::Decay | End::Clean => acknowledged.max(written.0),
        };
        Ok(Bounds { end, floor, ceiling: life.last_lsn(), died_ms })
    }

    /// Flips a random bit of a stored file. Returns the file's name, the byte offset and the bit.
    fn flip_a_bit(&mut self) -> Option<(String, u64, u8)> {
        let names: Vec<String> = trefoil_log::Disk::list(&self.disk).ok()?;
        let name = names.get(self.rng.below(names.len().max(1) as u64) as usize)?.clone();
        let len = self.disk.contents(&name)?.len() as u64;
        if len == 0 {
            return None;
        }
        let (byte, bit) = (self.rng.below(len), self.rng.below(8) as u8);
        self.disk.flip_bit(&name, byte, bit);
        Some((name, byte, bit))
    }

    fn now(&self) -> u64 {
        self.now_ms.load(Relaxed)
    }
}
