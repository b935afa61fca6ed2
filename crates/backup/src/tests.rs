//! Plans and prunes random histories with failovers, forks, overlaps and gaps, against a model.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use trefoil_clock::{Epoch, Hlc, Lsn, Position};

use crate::inventory::Inventory;
use crate::layout::Segment;
use crate::location::File;
use crate::manifest::{Manifest, Part, Source};
use crate::point::{Point, Target, now_ms, parse_time};
use crate::prune::{Pruning, Scope};

const STREAM: &str = "s";

/// Every record that was ever written, one per millisecond, and the archive of them.
#[derive(Default)]
struct History {
    parents: BTreeMap<Position, Position>,
    times: BTreeMap<Position, Hlc>,
    inventory: Inventory,
}

impl History {
    fn random(rng: &mut StdRng) -> History {
        let (mut history, mut log, mut epoch) =
            (History::default(), vec![Point::default()], Epoch(1));
        history.add_base(log[0]);
        let mut segments = Vec::new();
        for _ in 0..20 {
            if rng.random_ratio(1, 4) {
                epoch = epoch.next();
                log.truncate(log.len().saturating_sub(rng.random_range(0..6)).max(1));
            }
            let first = log.len();
            for _ in 0..rng.random_range(1..5) {
                let position = Position { epoch, lsn: Lsn(log.len() as u64) };
                let hlc = Hlc::from_millis(history.times.len() as u64 + 1);
                history.parents.insert(position, log[log.len() - 1].position);
                history.times.insert(position, hlc);
                log.push(Point { position, hlc });
                if rng.random_ratio(1, 10) {
                    history.add_base(Point { position, hlc });
                }
            }
            // An upload that timed out may have succeeded, and a whole range may be missing.
            for (last, percent) in [(log[first], 20), (log[log.len() - 1], 90)] {
                if rng.random_ratio(percent, 100) {
                    segments.push(Segment {
                        after: log[first - 1].position,
                        first_hlc: log[first].hlc,
                        last,
                    });
                }
            }
        }
        history.inventory.segments.insert(STREAM.into(), segments);
        history
    }

    fn add_base(&mut self, end: Point) {
        let source = Source { stream: STREAM.into(), ..Source::default() };
        let parts = vec![Part { source, end, keys: 0, snapshot: Vec::new(), log: Vec::new() }];
        let started_ms = end.hlc.millis();
        self.inventory.backups.push(Manifest {
            id: started_ms.to_string(),
            started_ms,
            scheduled: true,
            parts,
        });
    }

    fn is_restorable(&self, position: Position) -> bool {
        self.inventory.backups.iter().any(|backup| backup.parts[0].end.position == position)
            || (self.inventory.segments[STREAM].iter().any(|segment| segment.contains(position))
                && self.is_restorable(self.parents[&position]))
    }

    /// Follows the plan for a target record by record, and returns the last one.
    fn replay(&self, target: Target) -> Option<Position> {
        let plan = self.inventory.timelines()[0].plan(target).ok()?;
        let mut at = plan.base.end();
        for (segment, up_to) in plan.steps {
            let records =
                (at.lsn.0 + 1..=up_to.0).map(|lsn| Position { lsn: Lsn(lsn), ..segment.end() });
            for next in records.take_while(|next| self.times[next] <= plan.until) {
                assert!(
                    segment.contains(next) && self.parents[&next] == at,
                    "{target:?} mixes branches"
                );
                at = next;
            }
        }
        Some(at)
    }
}

#[test]
fn exactly_the_connected_points_are_restored_and_pruning_keeps_them() {
    let mut deleted = 0;
    for seed in 0..500 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut history = History::random(&mut rng);
        let cutoff_ms = rng.random_range(0..60);
        let mut retained = Vec::new();
        for (&position, &hlc) in &history.times {
            let by_position = Target::After(Some(position.epoch), position.lsn);
            let expected = history.is_restorable(position).then_some(position);
            assert_eq!(history.replay(by_position), expected, "seed {seed}");
            if expected.is_some() {
                assert_eq!(history.replay(Target::Time(hlc)), expected, "seed {seed}");
            }
            let before = history.replay(Target::Before(Some(position.epoch), position.lsn));
            assert!(
                before.is_none_or(|before| before == history.parents[&position]),
                "seed {seed}"
            );
            if expected.is_some() && hlc.millis() >= cutoff_ms {
                retained.extend([(by_position, position), (Target::Time(hlc), position)]);
            }
        }
        let inventory = &mut history.inventory;
        let pruning = Pruning::plan(inventory, Scope::Everything, cutoff_ms, 0);
        inventory.backups.retain(|backup| !pruning.backups.contains(&backup.id));
        inventory
            .segments
            .get_mut(STREAM)
            .unwrap()
            .retain(|it| !pruning.files.contains(&it.path(STREAM)));
        deleted += pruning.files.len();
        for (target, position) in retained {
            assert_eq!(
                history.replay(target),
                Some(position),
                "seed {seed}: {target:?} was pruned"
            );
        }
    }
    assert!(deleted > 2_000, "only {deleted} files were pruned");
}

#[test]
fn an_unfinished_backup_is_pruned_only_after_a_day_without_progress() {
    let mut inventory = Inventory { incomplete: vec!["a".into()], ..Inventory::default() };
    for (name, modified_ms) in [("base/a/0", 0), ("base/a/1", 3_600_000), ("base/notes/x", 0)] {
        inventory.files.insert(name.into(), File { name: name.into(), bytes: 1, modified_ms });
    }
    let after =
        |hours: u64| Pruning::plan(&inventory, Scope::Everything, 0, hours * 3_600_000).files;
    assert!(after(25).is_empty());
    assert_eq!(after(26), ["base/a/0", "base/a/1"]);
}

#[test]
fn times_need_an_offset_or_a_unit() {
    assert_eq!(parse_time("1970-01-01T01:00:01.5+01:00"), Ok(1_500));
    assert!(parse_time("7 days ago").unwrap() <= now_ms() - 7 * 86_400_000);
    for text in ["2030-01-31 14:05", "7", "", "1960-01-01T00:00:00Z", "9000-01-01T00:00:00Z"] {
        assert!(parse_time(text).is_err(), "{text}");
    }
}
