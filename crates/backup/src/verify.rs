//! Reads every file in a location, and names those that are damaged, truncated or missing.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use trefoil_clock::Hlc;

use crate::Progress;
use crate::branch::{BranchClaim, Branches};
use crate::error::{Error, Result};
use crate::inventory::{Inventory, read_manifest};
use crate::layout::{self, Segment};
use crate::location::Location;
use crate::manifest::Source;
use crate::marker::Marker;
use crate::timeline::END_OF_TIME;

/// The result of a verification.
#[derive(Default, Debug)]
pub struct Report {
    /// Chunks and segments that were checked.
    pub files: u64,
    /// Their stored size.
    pub bytes: u64,
    /// One sentence for each bad file.
    pub problems: BTreeSet<String>,
    /// Missing head markers. A restore needs none, but without one a lost last segment goes
    /// unnoticed.
    pub missing_heads: Vec<String>,
}

/// Verifies all base backups that have a manifest, and all archived segments.
///
/// # Errors
/// The location cannot be read. Bad files are reported, not returned as errors.
pub fn verify(
    location: &Location,
    inventory: &Inventory,
    progress: Progress<'_>,
) -> Result<Report> {
    let total = inventory.bytes();
    let mut verifier = Verifier { location, inventory, progress, total, report: Report::default() };
    let broken = inventory.broken.iter().map(|(id, _)| id);
    for id in inventory.backups.iter().map(|backup| &backup.id).chain(broken) {
        let Some(backup) = verifier.note(read_manifest(location, id))? else { continue };
        let names: Vec<String> = backup.chunks().map(|chunk| backup.path(&chunk.file)).collect();
        let sizes: Vec<u64> = backup.chunks().map(|chunk| chunk.bytes).collect();
        verifier.check_files(&names, &sizes, &mut |_, _| Ok(()))?;
    }
    for (stream, segments) in &inventory.segments {
        verifier.check_log(stream, segments)?;
    }
    verifier.note(
        Marker::<Vec<Source>>::read(location, layout::OWNERS.into()).and_then(|it| it.check()),
    )?;
    for timeline in inventory.timelines() {
        let claimed = BranchClaim::position(location, &timeline.source.stream);
        verifier.note(timeline.check_order(Hlc(0)..=END_OF_TIME, claimed))?;
    }
    Ok(verifier.report)
}

struct Verifier<'a> {
    location: &'a Location,
    inventory: &'a Inventory,
    progress: Progress<'a>,
    total: u64,
    report: Report,
}

impl Verifier<'_> {
    /// Each segment names the previous one and the head names the last, which reveals missing
    /// files.
    fn check_log(&mut self, stream: &str, segments: &[Segment]) -> Result<()> {
        let head = self.note(self.location.read_marker(&layout::head(stream), Segment::parse))?;
        if head == Some(None) && !segments.is_empty() {
            self.report.missing_heads.push(layout::head(stream));
        }
        self.note(BranchClaim::read(self.location, stream).and_then(|claim| claim.check()))?;
        self.note(Branches::read(self.location, layout::split_stream(stream).0))?;
        let mut expected = Vec::from_iter(head.flatten());
        let names: Vec<String> = segments.iter().map(|segment| segment.path(stream)).collect();
        let size = |segment| self.inventory.segment_bytes(stream, segment).unwrap_or(0);
        let sizes: Vec<u64> = segments.iter().map(size).collect();
        self.check_files(&names, &sizes, &mut |index, content| {
            expected.extend(segments[index].decode(stream, content)?.0);
            Ok(())
        })?;
        let pruned = self.location.read_marker(&layout::pruned(stream), |lsn| lsn.parse().ok());
        let pruned: u64 = self.note(pruned)?.flatten().unwrap_or(0);
        for segment in expected.iter().filter(|segment| segment.end().lsn.0 > pruned) {
            // The archiver may have written it after the listing.
            if self.inventory.segment_bytes(stream, segment).is_none() {
                self.note(self.location.read(&segment.path(stream)))?;
            }
        }
        Ok(())
    }

    fn check_files(
        &mut self,
        names: &[String],
        sizes: &[u64],
        check: &mut impl FnMut(usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        self.location.read_each(names, &mut |index, content| {
            self.note(content.and_then(|content| check(index, &content)))?;
            self.report.files += 1;
            self.report.bytes += sizes[index];
            (self.progress)(self.report.bytes, self.total);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Turns a bad file into an entry of the report.
    fn note<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error @ Error::Access { .. }) => Err(error),
            Err(problem) => {
                self.report.problems.insert(problem.to_string());
                Ok(None)
            }
        }
    }
}
