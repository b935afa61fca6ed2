//! Plans and prunes random histories with failovers, forks, overlaps and gaps, against a model.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use trefoil_clock::{Epoch, Hlc, Lsn, Position};

use crate::inventory::Inventory;
use crate::layout::Segment;
use crate::manifest::{Manifest, Part, Source};
use crate::point::{Point, Target, now_ms, parse_cutoff, parse_time};
use crate::prune::{Pruning, Scope};
use crate::spans::Spans;
use crate::timeline::END_OF_TIME;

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
            log_from: None,
            parts,
        });
    }

    /// The inventory with spans, which are merged in a random order.
    fn outline(&self, rng: &mut StdRng) -> Inventory {
        let (mut segments, mut spans) = (self.inventory.segments[STREAM].clone(), Spans::default());
        segments.shuffle(rng);
        segments.iter().for_each(|segment| spans.add(*segment));
        let spans = spans.into_sorted();
        for position in self.times.keys() {
            let has = |segments: &[Segment]| segments.iter().any(|it| it.contains(*position));
            assert_eq!(has(&spans), has(&segments), "{position:?}");
        }
        let mut outline = Inventory::default();
        outline.backups.clone_from(&self.inventory.backups);
        outline.segments.insert(STREAM.into(), spans);
        outline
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
        history.inventory.timelines()[0]
            .check_order(Hlc(0)..=END_OF_TIME, None)
            .expect("it is one history");
        let pruning = Pruning::plan(&history.outline(&mut rng), Scope::Everything, cutoff_ms, 0);
        history.inventory.backups.retain(|backup| !pruning.backups.contains(&backup.id));
        let segments = history.inventory.segments.get_mut(STREAM).unwrap();
        deleted += segments.extract_if(.., |segment| pruning.covers(STREAM, segment)).count();
        for (target, position) in retained {
            assert_eq!(
                history.replay(target),
                Some(position),
                "seed {seed}: {target:?} was pruned"
            );
        }
    }
    assert!(deleted > 1_500, "only {deleted} files were pruned");
}

#[test]
fn an_unfinished_backup_is_pruned_only_after_a_day_without_progress() {
    let mut inventory = Inventory::default();
    inventory.incomplete.insert("a".into(), 3_600_000);
    let after =
        |hours: u64| Pruning::plan(&inventory, Scope::Everything, 0, hours * 3_600_000).backups;
    assert!(after(25).is_empty());
    assert_eq!(Vec::from_iter(after(26)), ["a"]);
}

#[test]
fn a_rollback_within_one_branch_is_found_unless_it_is_after_the_restore_point() {
    let point = |epoch, lsn, ms| Point {
        position: Position { epoch: Epoch(epoch), lsn: Lsn(lsn) },
        hlc: Hlc::from_millis(ms),
    };
    let segment =
        |after: Point, last: Point| Segment { after: after.position, first_hlc: last.hlc, last };
    let shared = point(1, 5, 10);
    for abandoned in [point(1, 9, 20), point(2, 6, 20)] {
        let mut history = History::default();
        history.add_base(shared);
        let segments = vec![segment(shared, point(1, 7, 30)), segment(shared, abandoned)];
        history.inventory.segments.insert(STREAM.into(), segments);
        let timeline = &history.inventory.timelines()[0];
        assert!(timeline.check_order(shared.hlc..=Hlc::from_millis(29), None).is_ok());
        assert!(timeline.check_order(shared.hlc..=END_OF_TIME, None).is_err());
        let is_accepted = |claimed: Point| {
            timeline.check_order(shared.hlc..=END_OF_TIME, Some(claimed.position)).is_ok()
        };
        assert!(!is_accepted(point(1, 7, 30)));
        assert_eq!(is_accepted(abandoned), abandoned.position.epoch == Epoch(2));
    }
}

#[test]
fn a_cutoff_is_in_the_past_and_does_not_confuse_minutes_with_months() {
    for text in ["6m", "6 m", "1y6m", "6m ago", "5000-01-01T00:00:00Z", "09:00:00"] {
        assert!(parse_cutoff(text).is_err(), "{text}");
    }
    assert!(parse_cutoff("6months").unwrap() < now_ms() - 180 * 86_400_000);
    assert!(parse_cutoff("6min").unwrap() > now_ms() - 86_400_000);
    assert!(parse_cutoff("0s").is_ok());
}

#[test]
fn times_need_an_offset_or_a_unit() {
    assert_eq!(parse_time("1970-01-01T01:00:01.5+01:00"), Ok(1_500));
    assert!(parse_time("7 days ago").unwrap() <= now_ms() - 7 * 86_400_000);
    for text in [
        "09:00:00",
        "1d 09:00:00",
        "+10m",
        "2030-01-31 14:05",
        "7",
        "",
        "1960-01-01T00:00:00Z",
        "9000-01-01T00:00:00Z",
    ] {
        assert!(parse_time(text).is_err(), "{text}");
    }
}
