//! Decides which branch of each stream a reader uses.

use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::layout::{self, MAIN};
use crate::point::format_time;
use crate::timeline::Timeline;

impl Inventory {
    /// Keeps the timelines of one branch of each stream: the one `implied` for its trunk, a
    /// `requested` one, or the chosen one. Returns the trunks that have none of these;
    /// they keep all their branches.
    pub(crate) fn select_branches(
        &self,
        timelines: &mut Vec<Timeline<'_>>,
        requested: &[String],
        implied: &[(&str, &str)],
    ) -> Result<Vec<String>> {
        let is_known = |name: &&String| {
            *name == MAIN || self.forks.values().any(|branches| branches.names.contains(name))
        };
        if let Some(name) = requested.iter().find(|name| !is_known(name)) {
            return Err(Error::NoSuchPoint(format!("there is no branch {name}")));
        }
        let mut undecided = Vec::new();
        for (trunk, branches) in &self.forks {
            let implied = implied.iter().find(|(of, _)| of == trunk).map(|(_, name)| *name);
            let picked = branches.pick(requested)?.map(String::as_str);
            if implied.is_some()
                && implied != picked
                && picked.is_some_and(|it| requested.iter().any(|name| name == it))
            {
                return Err(Error::NoSuchPoint("that backup belongs to another branch".into()));
            }
            match implied.or(picked) {
                Some(name) => {
                    timelines.retain(|it| it.source.trunk() != trunk || it.source.branch() == name);
                }
                None => undecided.push(trunk.clone()),
            }
        }
        Ok(undecided)
    }

    /// One line for each branch of a stream, with the time that it covers.
    #[must_use]
    pub fn describe_branches(&self, trunk: &str) -> Vec<String> {
        let (timelines, branches) = (self.timelines(), self.branches_of(trunk));
        let describe = |name: &String| {
            let stream = layout::stream_of(trunk, name);
            let Some(timeline) = timelines.iter().find(|it| it.source.stream == stream) else {
                return format!("{name} has no base backup");
            };
            let ends = timeline.bases.iter().map(|base| base.part.end.hlc);
            let last = ends.chain(timeline.segments.iter().map(|it| it.last.hlc)).max();
            let first_ms = timeline.bases.iter().map(|base| base.backup.started_ms).min();
            format!(
                "{name} of {} has backups since {} and its last write at {}",
                timeline.label(),
                format_time(first_ms.unwrap_or_default()),
                format_time(last.unwrap_or_default().millis())
            )
        };
        branches.names.iter().map(describe).collect()
    }

    /// The error for a stream on which no branch has been selected.
    #[must_use]
    pub fn undecided(&self, trunk: &str) -> Error {
        Error::Forked(self.describe_branches(trunk).join("; "))
    }
}
