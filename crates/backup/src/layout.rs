//! File names in a location, and the content of log segments.
//!
//! A segment's name holds everything needed to plan a restore, so planning takes only a listing.

use std::ops::ControlFlow;

use trefoil_clock::{Epoch, EpochTable, Hlc, Lsn, Position};
use trefoil_log::{Run, RunList};

use crate::error::{Error, Result};
use crate::point::Point;

pub(crate) const BASES: &str = "base";
pub(crate) const LOGS: &str = "log";
/// The streams that may write to the location.
pub(crate) const OWNERS: &str = "base/owners/list";
/// The folder with the branches of restored clusters, and the list of those.
pub(crate) const RESTORED: &str = "restored";
pub(crate) const LINEAGE: &str = "restored/list";
/// The branch that every stream starts with.
pub const MAIN: &str = "main";
/// The prefix of a file that is still being written to a folder.
pub(crate) const TEMPORARY: &str = ".upload-";
/// The prefix of the file on which a writer tests a bucket's conditional writes.
pub(crate) const PROBE: &str = ".probe-";
/// Uncompressed size at which a chunk or a segment is closed.
pub(crate) const FILE_BYTES: usize = 4 << 20;

pub(crate) fn base(backup: &str) -> String {
    format!("{BASES}/{backup}")
}

pub(crate) fn log(stream: &str) -> String {
    format!("{LOGS}/{stream}")
}

/// Whether a folder is named like a backup, as in `20300131T140500Z-1a2b3c4d`.
pub(crate) fn is_backup_id(text: &str) -> bool {
    text.len() == 25 && is_component(text) && &text[8..9] == "T" && &text[15..17] == "Z-"
}

/// Whether a text is `main`, or a name such as `b1a2b3c4d`.
pub(crate) fn is_branch(name: &str) -> bool {
    name == MAIN || (name.len() == 9 && name.starts_with('b') && is_component(name))
}

/// The stream id of a branch. The *trunk* is the id that the nodes know, and that of the main
/// branch.
pub(crate) fn stream_of(trunk: &str, branch: &str) -> String {
    if branch == MAIN { trunk.into() } else { format!("{trunk}-{branch}") }
}

/// The inverse of [`stream_of`].
pub(crate) fn split_stream(stream: &str) -> (&str, &str) {
    stream
        .rsplit_once('-')
        .filter(|(_, name)| *name != MAIN && is_branch(name))
        .unwrap_or((stream, MAIN))
}

pub(crate) fn claim(stream: &str) -> String {
    format!("{LOGS}/{stream}/claim")
}

pub(crate) fn branches(trunk: &str) -> String {
    format!("{LOGS}/{trunk}/branches")
}

pub(crate) fn manifest(backup: &str) -> String {
    format!("{BASES}/{backup}/manifest")
}

/// The start of a backup in Unix seconds, from an id such as `20300131T140500Z-1a2b3c4d`.
pub(crate) fn started_s(backup: &str) -> Option<u64> {
    let time: jiff::Timestamp = backup.split_once('-')?.0.parse().ok()?;
    time.as_second().try_into().ok()
}

/// The marker that names a stream's newest segment.
pub(crate) fn head(stream: &str) -> String {
    format!("{LOGS}/{stream}/head")
}

/// The marker with the LSN up to which a stream's segments may have been pruned.
pub(crate) fn pruned(stream: &str) -> String {
    format!("{LOGS}/{stream}/pruned")
}

/// Whether a file in a stream's folder is one of the small files beside its segments.
pub(crate) fn is_marker(file_name: &str) -> bool {
    matches!(file_name, "head" | "pruned" | "claim" | "branches")
}

/// Splits `FOLDER/GROUP/FILE` into the group (a backup or a stream) and the file.
pub(crate) fn split(name: &str) -> Option<(&str, &str)> {
    name.split_once('/')?.1.split_once('/')
}

/// Whether a text is safe as one component of a path.
pub(crate) fn is_component(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// The last record up to `limit` that has the same epoch as `lsn`.
pub(crate) fn last_of_epoch(epochs: &EpochTable, lsn: Lsn, limit: Lsn) -> Lsn {
    assert!(lsn <= limit, "the range has a record");
    let next = epochs.entries().iter().find(|entry| entry.first_lsn > lsn);
    next.map_or(limit, |next| limit.min(Lsn(next.first_lsn.0.saturating_sub(1))))
}

/// An archived range of consecutive records of one epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// The record before the first one. It may belong to an earlier epoch.
    pub after: Position,
    /// The timestamp of the first record.
    pub first_hlc: Hlc,
    /// The last record.
    pub last: Point,
}

impl Segment {
    /// The name of the segment within its stream's folder.
    #[must_use]
    pub fn file_name(&self) -> String {
        let Segment { after, first_hlc, last: Point { position, hlc } } = self;
        format!(
            "{:06}-{:015}-{:06}-{:015}-{}-{}",
            after.epoch.0, after.lsn.0, position.epoch.0, position.lsn.0, first_hlc.0, hlc.0
        )
    }

    /// A text that sorts before the names of all segments that start at or after a position.
    pub(crate) fn name_prefix(after: Position) -> String {
        // Names of epochs with more than six digits start with 1, and so sort too early.
        match after.epoch.0 {
            ..100_000 => format!("{:06}-{:015}", after.epoch.0, after.lsn.0),
            _ => String::new(),
        }
    }

    /// The first record.
    pub(crate) fn first(&self) -> Point {
        Point {
            position: Position { lsn: self.after.lsn.next(), ..self.end() },
            hlc: self.first_hlc,
        }
    }

    /// The inverse of [`Segment::file_name`].
    #[must_use]
    pub fn parse(file_name: &str) -> Option<Segment> {
        let mut numbers = file_name.split('-');
        let mut next = || numbers.next()?.parse::<u64>().ok().filter(|number| *number < 1 << 63);
        let after = Position { epoch: Epoch(next()?), lsn: Lsn(next()?) };
        let position = Position { epoch: Epoch(next()?), lsn: Lsn(next()?) };
        let first_hlc = Hlc(next()?);
        let segment = Segment { after, first_hlc, last: Point { position, hlc: Hlc(next()?) } };
        let is_ordered = after.lsn < position.lsn && after.epoch <= position.epoch;
        (is_ordered && segment.file_name() == file_name).then_some(segment)
    }

    pub(crate) fn path(&self, stream: &str) -> String {
        format!("{LOGS}/{stream}/{}", self.file_name())
    }

    pub(crate) fn end(&self) -> Position {
        self.last.position
    }

    pub(crate) fn contains(&self, position: Position) -> bool {
        position.epoch == self.end().epoch
            && self.after.lsn < position.lsn
            && position.lsn <= self.end().lsn
    }

    /// Whether the segment has the record that directly follows `position`.
    pub(crate) fn continues(&self, position: Position) -> bool {
        self.after == position || (self.contains(position) && position != self.end())
    }

    /// Returns the previous segment, if the archiver knew one, and this segment's runs.
    ///
    /// # Errors
    /// The content does not hold exactly the records that the name promises.
    pub fn decode<'c>(
        &self,
        stream: &str,
        content: &'c [u8],
    ) -> Result<(Option<Segment>, Vec<Run<'c>>)> {
        let damaged = || Error::Damaged(self.path(stream));
        let line_end = content.iter().position(|byte| *byte == b'\n').ok_or_else(damaged)?;
        let previous = str::from_utf8(&content[..line_end]).ok().and_then(Segment::parse);
        let mut list = RunList::new(&content[line_end + 1..]);
        let runs: Vec<Run<'c>> = list.by_ref().collect();
        let last = runs.iter().try_fold(self.after.lsn, |last, run| {
            match run.header.base_lsn == last.next() && run.records().all(|it| it.is_ok()) {
                true => ControlFlow::Continue(run.header.last_lsn()),
                false => ControlFlow::Break(()),
            }
        });
        let is_whole = !list.is_broken() && last == ControlFlow::Continue(self.end().lsn);
        if is_whole { Ok((previous, runs)) } else { Err(damaged()) }
    }
}
