//! Chooses the base backup and the segments that lead to a restore point. Does no I/O.
//!
//! With asynchronous replication, a failover can abandon records that were already archived, so a
//! stream's history is a tree. Each record has exactly one predecessor, however, so a plan is found
//! by walking backwards from the target until a base backup is reached.

use std::ops::RangeInclusive;

use trefoil_clock::{Epoch, Hlc, Lsn, Position};

use crate::error::{Error, Result};
use crate::layout::Segment;
use crate::manifest::{Manifest, Part, Source};
use crate::point::{Point, Target, format_position, format_time};

/// One stream's part of a base backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Base<'i> {
    pub(crate) backup: &'i Manifest,
    pub(crate) part: &'i Part,
}

impl Base<'_> {
    pub(crate) fn end(self) -> Position {
        self.part.end.position
    }
}

/// The base backups and segments of one stream, each ordered by their last record.
pub struct Timeline<'i> {
    /// The stream, as of its newest base backup.
    pub source: &'i Source,
    /// The location has a backup from the time since the stream's cluster was sharded.
    pub(crate) is_sharded: bool,
    pub(crate) bases: Vec<Base<'i>>,
    pub(crate) segments: &'i [Segment],
}

/// A range in which every point can be restored.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The end of a base backup.
    pub from: Point,
    /// The last record that follows it without a gap.
    pub to: Point,
}

/// How to rebuild one stream's state.
#[derive(Debug)]
pub(crate) struct Plan<'i> {
    pub(crate) base: Base<'i>,
    /// The segments to replay, each with the last LSN to take from it.
    pub(crate) steps: Vec<(Segment, Lsn)>,
    /// Records with later timestamps are not replayed.
    pub(crate) until: Hlc,
    /// The timestamp of the stream's last record, if the archive does not extend past the target.
    pub(crate) ends_at: Option<Hlc>,
}

impl Plan<'_> {
    /// An upper bound on the timestamp of the last record that the plan replays.
    pub(crate) fn last_hlc(&self) -> Hlc {
        let last = self.steps.last().map_or(self.base.part.end, |(segment, _)| segment.last);
        last.hlc.min(self.until)
    }

    /// Whether each step takes records from its segment, starting right after the base backup or
    /// the previous step.
    pub(crate) fn is_continuous(&self) -> bool {
        let continue_from = |from: Lsn, (segment, up_to): &(Segment, Lsn)| {
            let has_range = segment.after.lsn <= from && *up_to <= segment.end().lsn;
            (has_range && from < *up_to).then_some(*up_to)
        };
        self.steps.iter().try_fold(self.base.end().lsn, continue_from).is_some()
    }
}

pub(crate) const END_OF_TIME: Hlc = Hlc(u64::MAX);

impl<'i> Timeline<'i> {
    /// The restorable ranges, oldest first. Between two of them the log is missing.
    #[must_use]
    pub fn windows(&self) -> Vec<Window> {
        let mut windows: Vec<Window> = Vec::new();
        for base in &self.bases {
            if windows.last().is_some_and(|window| base.end() <= window.to.position) {
                continue;
            }
            let mut to = base.part.end;
            for segment in self.segments_from(base.end()) {
                let forks = (base.end()..to.position).contains(&segment.after);
                if segment.continues(to.position) || (forks && self.find(segment.after).is_some()) {
                    to = segment.last;
                }
            }
            windows.push(Window { from: base.part.end, to });
        }
        windows
    }

    pub(crate) fn plan(&self, target: Target) -> Result<Plan<'i>> {
        match target {
            Target::Latest => self.plan_time(END_OF_TIME),
            Target::Time(until) => self.plan_time(until),
            Target::After(epoch, lsn) => self.walk_back(self.resolve(epoch, lsn)?, END_OF_TIME),
            Target::Before(epoch, lsn) => {
                let position = self.resolve(epoch, lsn)?;
                let previous = match self.find(position) {
                    Some(segment) if segment.after.lsn.next() == lsn => segment.after,
                    _ => Position { lsn: Lsn(lsn.0.saturating_sub(1)), ..position },
                };
                self.walk_back(previous, END_OF_TIME)
            }
        }
    }

    fn plan_time(&self, until: Hlc) -> Result<Plan<'i>> {
        let segment = self.segments.iter().rev().find(|segment| segment.first_hlc <= until);
        let base = self.bases.iter().rev().find(|base| base.part.end.hlc <= until);
        let ends = segment.map(|it| it.last).into_iter().chain(base.map(|it| it.part.end));
        let Some(last) = ends.max_by_key(|end| end.position).filter(|_| base.is_some()) else {
            let time = format_time(until.millis());
            return Err(Error::NoSuchPoint(format!("no base backup is as old as {time}")));
        };
        let plan = self.walk_back(last.position, until)?;
        let mut later = self.segments_from(last.position).iter().filter(|it| it.last != last);
        let has_later = later.clone().next().is_some()
            || self.bases.last().is_some_and(|base| base.end() > last.position);
        let was_idle = plan.steps.is_empty() && until.millis() <= plan.base.backup.started_ms;
        if until <= last.hlc || was_idle || later.any(|it| it.after <= last.position) {
            return Ok(plan);
        }
        if has_later {
            return Err(self.gap(&format_time(until.millis()), last.position));
        }
        Ok(Plan { ends_at: Some(last.hlc), ..plan })
    }

    pub(crate) fn walk_back(&self, mut at: Position, until: Hlc) -> Result<Plan<'i>> {
        let mut steps = Vec::new();
        loop {
            let segment = self.find(at);
            let older = &self.bases[..self.bases.partition_point(|base| base.end() <= at)];
            let base = older.iter().rev().find(|base| base.part.end.hlc <= until);
            if base.is_none_or(|base| base.end() != at) {
                let missing = || self.gap(&format!("position {}", format_position(at)), at);
                let segment = *segment.ok_or_else(missing)?;
                steps.push((segment, at.lsn));
                assert!(segment.after < at, "the walk moves backwards");
                at = segment.after;
            }
            let is_reached = |base: &&Base<'i>| {
                base.end() == at || segment.is_some_and(|segment| segment.contains(base.end()))
            };
            if let Some(&base) = base.filter(is_reached) {
                steps.reverse();
                let plan = Plan { base, steps, until, ends_at: None };
                debug_assert!(plan.is_continuous(), "a plan has no gap");
                return Ok(plan);
            }
        }
    }

    /// Fails if the records with timestamps in a range cannot all belong to the history up to its
    /// end.
    ///
    /// Release 0.2.0 wrote the records of a rolled-back or copied node between those of the
    /// original. It wrote no claims. If the last record is `claimed`, its leader has superseded all
    /// earlier epochs, even those in which a deposed leader wrote at a later time.
    pub(crate) fn check_order(
        &self,
        times: RangeInclusive<Hlc>,
        claimed: Option<Position>,
    ) -> Result<()> {
        let ends =
            self.bases.iter().map(|base| base.part.end).filter(|it| it.position.lsn > Lsn::ZERO);
        let points = self.segments.iter().flat_map(|segment| [segment.first(), segment.last]);
        let mut points: Vec<Point> =
            points.chain(ends).filter(|it| it.hlc <= *times.end()).collect();
        points.sort_unstable_by_key(|point| (point.position, point.hlc));
        let in_epoch =
            points.windows(2).filter(|pair| pair[0].position.epoch == pair[1].position.epoch);
        let end = self.segments.last().map(Segment::end).max(self.bases.last().map(|it| it.end()));
        let last = points.last().filter(|last| Some(last.position) < end || claimed < end);
        let with_last = points.iter().filter_map(|point| Some((*point, *last?)));
        let mut pairs = in_epoch.map(|pair| (pair[0], pair[1])).chain(with_last);
        match pairs.find(|(lower, higher)| lower.hlc > higher.hlc && times.contains(&lower.hlc)) {
            Some((lower, higher)) => Err(Error::Mixed(
                format!("the log of {}", self.label()),
                format!(
                    "record {} was written after record {}. Choose the state with --position or --backup",
                    format_position(lower.position),
                    format_position(higher.position)
                ),
            )),
            None => Ok(()),
        }
    }

    /// The ranges of time for which the log is missing between two archived records.
    #[must_use]
    pub fn gaps(&self) -> Vec<RangeInclusive<Hlc>> {
        let is_known = |position| self.find(position).is_some();
        let pairs = self.segments.windows(2).filter(|pair| !is_known(pair[1].after));
        let holes = pairs.filter(|pair| pair[0].end().lsn < pair[1].after.lsn);
        let mut gaps: Vec<_> = holes.map(|pair| pair[0].last.hlc..=pair[1].first_hlc).collect();
        let ends = self.segments.last().zip(self.bases.last());
        let ends =
            ends.filter(|(segment, base)| segment.end() < base.end() && base.backup.scheduled);
        gaps.extend(ends.map(|(segment, base)| segment.last.hlc..=base.part.end.hlc));
        gaps
    }

    fn gap(&self, place: &str, before: Position) -> Error {
        let mut text = format!("the log of {} is not archived at {place}", self.label());
        if let Some(window) = self.windows().iter().rev().find(|it| it.to.position <= before) {
            text += &format!("; the nearest earlier point is --position {}", self.name(window.to));
        }
        Error::NoSuchPoint(text)
    }

    /// The name of the stream in messages.
    #[must_use]
    pub fn label(&self) -> String {
        self.source.label_if(self.is_sharded)
    }

    /// Whether any base backup is as old as a timestamp.
    pub(crate) fn has_begun(&self, until: Hlc) -> bool {
        self.bases.iter().any(|base| base.part.end.hlc <= until)
    }

    /// Formats a point as [`Target::after`] reads it. Only timestamps compare across streams.
    #[must_use]
    pub fn name(&self, point: Point) -> String {
        match self.source.is_crdt() || self.is_sharded {
            true => format!("@{}", point.hlc.0),
            false => format_position(point.position),
        }
    }

    /// Completes a position that may lack its epoch.
    fn resolve(&self, epoch: Option<Epoch>, lsn: Lsn) -> Result<Position> {
        let segments = self.segments.iter().filter(|it| it.after.lsn < lsn && lsn <= it.end().lsn);
        let bases = self.bases.iter().map(|base| base.end()).filter(|end| end.lsn == lsn);
        let epochs = segments.map(Segment::end).chain(bases).map(|end| end.epoch);
        match epochs.filter(|found| epoch.is_none_or(|epoch| epoch == *found)).max() {
            Some(epoch) => Ok(Position { epoch, lsn }),
            None => Err(Error::NoSuchPoint(format!("record {lsn} is not in the archive"))),
        }
    }

    fn find(&self, position: Position) -> Option<&'i Segment> {
        self.segments_from(position).iter().find(|segment| segment.contains(position))
    }

    /// The segments that end at or after a position.
    pub(crate) fn segments_from(&self, position: Position) -> &'i [Segment] {
        &self.segments[self.segments.partition_point(|segment| segment.end() < position)..]
    }
}
