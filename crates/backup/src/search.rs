//! Finds writes in the archived log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use trefoil_clock::{Hlc, Position};
use trefoil_commands::glob_match;
use trefoil_log::RecordView;
use trefoil_replica::single_leader::diverged::{crdt_line, line};
use trefoil_store::record::{DecodeError, Effect, Note};

use crate::Progress;
use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::layout::Segment;
use crate::location::Location;
use crate::point::{Point, format_time};
use crate::restore::is_holdings;
use crate::timeline::Timeline;

/// The writes to look for. Flushes and SWAPDB affect every key, so they always match.
#[derive(Clone, Debug)]
pub enum Filter {
    /// All writes.
    All,
    /// Nothing but flushes and SWAPDB.
    Flushes,
    /// Writes to one key.
    Key(Vec<u8>),
    /// Writes to the keys that match a glob pattern.
    Pattern(Vec<u8>),
}

/// A search of the log.
#[derive(Clone, Debug)]
pub struct Query {
    /// The writes to look for.
    pub filter: Filter,
    /// The first Unix millisecond to search.
    pub since_ms: u64,
    /// The last Unix millisecond to search.
    pub until_ms: u64,
    /// Only this many of the newest matches are returned.
    pub limit: usize,
    /// The branches to search in the streams that have forked. By default: the chosen one, or else
    /// all.
    pub branches: Vec<String>,
}

/// The result of a search.
#[derive(Default, Debug)]
pub struct Found {
    /// The newest matching changes, oldest first.
    pub changes: BTreeSet<Change>,
    /// One sentence for each part of the range that could not be searched.
    pub gaps: Vec<String>,
}

/// A change in the log. The same write in several streams gives equal values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Change {
    /// When the node that accepted the write made it.
    pub hlc: Hlc,
    /// The record's position, as `--before` takes it.
    pub position: String,
    /// The shard that logged the change, if the cluster is sharded.
    pub shard: Option<u32>,
    /// The branch, if the stream has forked.
    pub branch: Option<String>,
    /// How often the record had changed the same key before.
    repetition: usize,
    /// A command that has the same effect.
    pub command: String,
}

/// Searches the log.
///
/// # Errors
/// A segment in the range cannot be read.
pub fn search(
    location: &Location,
    inventory: &Inventory,
    query: &Query,
    progress: Progress<'_>,
) -> Result<Found> {
    let (mut found, mut timelines) = (BTreeSet::new(), inventory.timelines());
    inventory.select_branches(&mut timelines, &query.branches, &[])?;
    for timeline in &timelines {
        let stream = &timeline.source.stream;
        let has_forked = inventory.forks.contains_key(timeline.source.trunk());
        let branch = has_forked.then(|| timeline.source.branch());
        let overlaps = |segment: &&Segment| {
            query.since_ms <= segment.last.hlc.millis()
                && segment.first_hlc.millis() <= query.until_ms
        };
        let segments: Vec<&Segment> = timeline.segments.iter().rev().filter(overlaps).collect();
        let names: Vec<String> = segments.iter().map(|segment| segment.path(stream)).collect();
        let size = |segment: &&Segment| inventory.segment_bytes(stream, segment).unwrap_or(0);
        let (mut done, total) = (0, segments.iter().map(size).sum());
        location.read_each(&names, &mut |index, content| {
            let is_older = |oldest: &Change| segments[index].last.hlc < oldest.hlc;
            if found.len() == query.limit && found.first().is_none_or(is_older) {
                return Ok(ControlFlow::Break(()));
            }
            query.scan(timeline, branch, segments[index], &content?, &mut found)?;
            done += size(&segments[index]);
            progress(done, total);
            Ok(ControlFlow::Continue(()))
        })?;
    }
    let gaps = timelines.iter().flat_map(|timeline| query.gaps(timeline)).collect();
    Ok(Found { changes: found, gaps })
}

impl Query {
    fn gaps(&self, timeline: &Timeline<'_>) -> Vec<String> {
        let gaps =
            timeline.gaps().into_iter().map(|gap| (gap.start().millis(), gap.end().millis()));
        let gaps = gaps.filter(|(from, to)| self.since_ms <= *to && *from <= self.until_ms);
        let describe = |(from, to)| {
            let (label, from, to) = (timeline.label(), format_time(from), format_time(to));
            format!("the log of {label} is missing between {from} and {to}")
        };
        gaps.map(describe).collect()
    }

    fn scan(
        &self,
        timeline: &Timeline<'_>,
        branch: Option<&str>,
        segment: &Segment,
        content: &[u8],
        found: &mut BTreeSet<Change>,
    ) -> Result<()> {
        let (_, runs) = segment.decode(&timeline.source.stream, content)?;
        for record in runs.iter().flat_map(|run| run.records().flatten()) {
            let (hlc, effects) = self.matches(&record).map_err(Error::rebuild)?;
            if effects.is_empty() || !(self.since_ms..=self.until_ms).contains(&hlc.millis()) {
                continue;
            }
            let position = Position { lsn: record.lsn, ..segment.end() };
            let position = timeline.name(Point { position, hlc });
            let shard = timeline.source.shard().filter(|_| timeline.is_sharded);
            let flushed = flushed_tables(&effects);
            let mut repetitions = BTreeMap::new();
            for effect in &effects {
                let command = match effect {
                    Effect::Flush { .. } => format!("[{flushed}] FLUSHDB"),
                    _ if timeline.source.is_crdt() => crdt_line(effect),
                    _ => line(effect),
                };
                let count = |key| *repetitions.entry(key).and_modify(|it| *it += 1).or_insert(0);
                let repetition = effect.key().map_or(0, count);
                let (position, branch) = (position.clone(), branch.map(String::from));
                found.insert(Change { hlc, position, shard, branch, repetition, command });
                if found.len() > self.limit {
                    found.pop_first();
                }
            }
        }
        Ok(())
    }

    /// The record's matching effects. A replicated write is taken as its origin logged it.
    fn matches<'r>(
        &self,
        record: &RecordView<'r>,
    ) -> std::result::Result<(Hlc, Vec<Effect<'r>>), DecodeError> {
        let (mut hlc, mut bytes, mut matches) = (record.hlc, record.effects, Vec::new());
        while !bytes.is_empty() {
            match Effect::decode(&mut bytes)? {
                Effect::Note(Note::Merged { dot, effects, .. }) => {
                    (hlc, bytes) = (dot.stamp, effects);
                }
                // Shard moves and state transfers are not writes of clients.
                Effect::Note(Note::Spans { shards }) if shards.is_empty() => break,
                Effect::Note(Note::State { .. }) => break,
                Effect::Note(note) if !matches!(note, Note::Catalog { .. }) => {}
                effect if is_holdings(&effect) => {}
                effect if self.filter.accepts(&effect) => matches.push(effect),
                _ => {}
            }
        }
        Ok((hlc, matches))
    }
}

/// FLUSHALL is logged as one flush per database in use. They are shown on one line.
fn flushed_tables(effects: &[Effect<'_>]) -> String {
    let tables = effects.iter().filter_map(|effect| match effect {
        Effect::Flush { table } => Some(table.to_string()),
        _ => None,
    });
    Vec::from_iter(tables).join(",")
}

impl Filter {
    fn accepts(&self, effect: &Effect<'_>) -> bool {
        match (self, effect.key()) {
            (Filter::All, _) => true,
            (Filter::Key(wanted), Some((_, key))) => wanted == key,
            (Filter::Pattern(pattern), Some((_, key))) => glob_match(pattern, key),
            _ => matches!(effect, Effect::Flush { .. } | Effect::Swap { .. }),
        }
    }
}
