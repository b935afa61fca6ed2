//! Crash tests of the control log. After any writes and a power loss at any point, it holds exactly
//! the synced batches, plus at most the one whose sync was in progress.

use std::collections::BTreeMap;

use proptest::prelude::*;
use trefoil_log::control::{ControlLogError, ControlRecord, Recovered};
use trefoil_log::{FaultDisk, FaultPlan};

use crate::control_fixture::{open, options, try_open};

const MARK_BYTES: u64 = 17;

/// A record to write, described relative to the current state.
#[derive(Clone, Debug)]
enum Step {
    Hard(usize),
    Append(usize),
    /// Truncates this many entries, but none that the snapshot covers.
    CutBack(u64),
    /// Compacts: the snapshot's distance from the last entry, and the number of covered entries to
    /// keep.
    Compact(u64, u64),
    /// Installs a snapshot this many entries past the last one.
    Install(u64),
    Reset,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0usize..60).prop_map(Step::Hard),
        6 => (0usize..300).prop_map(Step::Append),
        1 => (600usize..2500).prop_map(Step::Append),
        2 => (0u64..4).prop_map(Step::CutBack),
        3 => (0u64..4, 0u64..4).prop_map(|(behind, keep)| Step::Compact(behind, keep)),
        1 => (1u64..9).prop_map(Step::Install),
        1 => Just(Step::Reset),
    ]
}

/// The expected contents of the store, implemented independently of it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Model {
    hard: Option<Vec<u8>>,
    snapshot: Option<(u64, Vec<u8>)>,
    entries: BTreeMap<u64, Vec<u8>>,
    /// A counter that makes each payload unique.
    steps: u64,
}

impl Model {
    fn last(&self) -> u64 {
        let snapshot = self.snapshot.as_ref().map_or(0, |(index, _)| *index);
        self.entries.last_key_value().map_or(snapshot, |(index, _)| *index)
    }

    fn run(&mut self, step: &Step) -> ControlRecord {
        self.steps += 1;
        let content = |bytes| self.steps.to_le_bytes().into_iter().cycle().take(bytes).collect();
        let snapshot_index = self.snapshot.as_ref().map_or(0, |(index, _)| *index);
        match *step {
            Step::Hard(bytes) => {
                let bytes: Vec<u8> = content(bytes);
                self.hard = Some(bytes.clone());
                ControlRecord::Hard(bytes)
            }
            Step::Append(bytes) => {
                let (index, bytes): (_, Vec<u8>) = (self.last() + 1, content(bytes));
                self.entries.insert(index, bytes.clone());
                ControlRecord::Entry { index, bytes }
            }
            Step::CutBack(count) => {
                let from = (self.last() + 1).saturating_sub(count).max(snapshot_index + 1);
                self.entries.retain(|index, _| *index < from);
                ControlRecord::Truncate { from }
            }
            Step::Compact(behind, keep) => {
                let index = self.last().saturating_sub(behind).max(snapshot_index);
                self.snapshot(index, (index + 1).saturating_sub(keep), content(9))
            }
            Step::Install(ahead) => self.snapshot(self.last() + ahead, 0, content(400)),
            Step::Reset => {
                *self = Model { steps: self.steps, ..Model::default() };
                ControlRecord::Reset
            }
        }
    }

    fn snapshot(&mut self, index: u64, keep_from: u64, bytes: Vec<u8>) -> ControlRecord {
        if self.last() < index {
            self.entries.clear();
        }
        self.entries.retain(|entry, _| *entry >= keep_from);
        self.snapshot = Some((index, bytes.clone()));
        ControlRecord::Snapshot { index, keep_from, bytes }
    }

    fn is(&self, found: &Recovered) -> bool {
        let entries: Vec<_> = self.entries.clone().into_iter().collect();
        (&self.hard, &self.snapshot, &entries) == (&found.hard, &found.snapshot, &found.entries)
    }
}

/// One run of the process: its batches, the injected faults, and how it ends.
#[derive(Clone, Debug)]
struct Uptime {
    batches: Vec<Vec<Step>>,
    power_off_after: u64,
    opening_power_off_after: u64,
    free_bytes: Option<u64>,
    fail_write: u64,
    short_write_every: Option<u64>,
    crash_seed: u64,
    /// Whether the run ends with a power loss, as opposed to a process crash.
    power_loss: bool,
}

fn uptime() -> impl Strategy<Value = Uptime> {
    let batches = prop::collection::vec(prop::collection::vec(step(), 0..5), 1..30);
    let faults = (prop::option::of(0u64..4000), 0u64..100, prop::option::of(2u64..5));
    (batches, 0u64..160, 0u64..16, faults, any::<u64>(), any::<bool>()).prop_map(
        |(batches, power_off_after, opening_power_off_after, faults, crash_seed, power_loss)| {
            let (free_bytes, fail_write, short_write_every) = faults;
            Uptime {
                batches,
                power_off_after,
                opening_power_off_after,
                free_bytes,
                fail_write,
                short_write_every,
                crash_seed,
                power_loss,
            }
        },
    )
}

/// The allowed disk contents: the synced state, with or without the batch whose sync failed.
#[derive(Default)]
struct Expected {
    synced: Model,
    under_way: Option<Model>,
}

impl Expected {
    fn check(&mut self, found: &Recovered) {
        if let Some(model) = self.under_way.take().filter(|model| model.is(found)) {
            self.synced = model;
        }
        assert!(self.synced.is(found), "{:?} is not {found:?}", self.synced);
    }

    fn run_until_crash(&mut self, disk: &FaultDisk, uptime: &Uptime) {
        let mut log = open(disk).0;
        let free_bytes = uptime.free_bytes.map(|bytes| disk.used_bytes() + bytes);
        disk.plan(FaultPlan {
            power_off_after: Some(disk.changes_done() + uptime.power_off_after),
            short_write_every: uptime.short_write_every,
            fail_write: Some(disk.writes_done() + uptime.fail_write),
            capacity_bytes: free_bytes,
            ..FaultPlan::default()
        });
        for steps in &uptime.batches {
            let mut model = self.synced.clone();
            let records: Vec<_> = steps.iter().map(|step| model.run(step)).collect();
            match log.write(&records) {
                Ok(()) => self.synced = model,
                Err(ControlLogError::SyncFailed { .. }) => self.under_way = Some(model),
                Err(ControlLogError::SequenceError(disorder)) => panic!("{disorder}"),
                Err(_) => {}
            }
            assert!(log.used_bytes() < 40_000, "the file is rewritten at times");
        }
    }
}

fn run_and_crash(disk: &FaultDisk, expected: &mut Expected, uptime: &Uptime) {
    // An interrupted open must not change the outcome of the next one.
    let power_off_after = Some(disk.changes_done() + uptime.opening_power_off_after);
    disk.plan(FaultPlan { power_off_after, ..FaultPlan::default() });
    let _ = try_open(disk);
    disk.crash(uptime.crash_seed ^ 1);
    expected.check(&open(disk).1);
    expected.run_until_crash(disk, uptime);
    disk.plan(FaultPlan::default());
    if uptime.power_loss {
        disk.crash(uptime.crash_seed);
    }
    expected.check(&open(disk).1);
    // The state that `open` returned must be durable.
    disk.crash(uptime.crash_seed ^ 2);
    let again = open(disk).1;
    assert!(again.torn_bytes <= MARK_BYTES, "only the mark may be torn");
    expected.check(&again);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn exactly_the_synced_batches_are_recovered(uptimes in prop::collection::vec(uptime(), 1..5)) {
        let disk = FaultDisk::new();
        let mut expected = Expected::default();
        for uptime in &uptimes {
            run_and_crash(&disk, &mut expected, uptime);
        }
    }
}

#[test]
fn synced_batches_survive_a_power_loss_at_every_change() {
    let batches: Vec<_> = (0..16)
        .map(|i| match i % 4 {
            0 => vec![Step::Hard(30), Step::Append(200)],
            1 => vec![Step::Append(700)],
            2 => vec![Step::CutBack(1), Step::Append(90), Step::Append(5)],
            _ => vec![Step::Compact(1, 1)],
        })
        .collect();
    for power_off_after in 0..90 {
        for seed in 0..6 {
            let disk = FaultDisk::new();
            let mut expected = Expected::default();
            let uptime = Uptime {
                batches: batches.clone(),
                power_off_after,
                opening_power_off_after: seed,
                free_bytes: None,
                fail_write: 0,
                short_write_every: (seed % 2 == 1).then_some(3),
                crash_seed: seed,
                power_loss: true,
            };
            run_and_crash(&disk, &mut expected, &uptime);
            run_and_crash(&disk, &mut expected, &uptime);
        }
    }
    assert!(options().rewrite_bytes < 4000, "the runs above must trigger a rewrite");
}
