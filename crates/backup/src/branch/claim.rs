//! The marker with which a writer announces the newest records of a branch before it uploads them.

use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, Lsn, Position};

use super::LogState;
use crate::error::Result;
use crate::layout;
use crate::location::Location;
use crate::marker::Marker;

/// The newest record of a branch, which may still be on its way.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct BranchClaim {
    /// The leader whose log had the record.
    pub(crate) node: String,
    /// The epoch that it led.
    pub(crate) epoch: Epoch,
    /// The record.
    pub(crate) position: Position,
    /// The record's timestamp, if the node still had it in its log.
    pub(crate) hlc: Option<u64>,
    /// The record before the last announced segment, and the digest of the segment's records.
    pub(crate) segment: Option<(Lsn, u64)>,
    /// The segments before that one which this claim also announces, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier: Vec<Announced>,
}

/// The range and the fingerprint of a segment in the epoch of the claimed position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Announced {
    pub(crate) after: Lsn,
    pub(crate) last: Lsn,
    pub(crate) hlc: u64,
    pub(crate) digest: u64,
}

impl BranchClaim {
    /// The newest of the earlier segments whose positions are all in a log.
    pub(super) fn last_earlier(&self, log: &LogState) -> Option<Announced> {
        self.earlier
            .iter()
            .copied()
            .rfind(|it| log.holds(Position { lsn: it.last, ..self.position }))
    }

    pub(crate) fn read(location: &Location, stream: &str) -> Result<Marker<BranchClaim>> {
        Marker::read(location, layout::claim(stream))
    }

    /// The claimed position. None: there is no readable claim, which must not prevent a restore.
    pub(crate) fn position(location: &Location, stream: &str) -> Option<Position> {
        Some(BranchClaim::read(location, stream).ok()?.value?.position)
    }

    /// Replaces the claim `seen`. Returns false if another writer has replaced it first.
    pub(crate) fn replace(
        &self,
        location: &Location,
        stream: &str,
        seen: Option<&BranchClaim>,
    ) -> Result<bool> {
        let marker = BranchClaim::read(location, stream)?;
        Ok(marker.value.as_ref() == seen && marker.replace(location, self)?)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{EpochEntry, EpochTable, Hlc, NodeId};
    use trefoil_replica::export::lost_record::LostRecord;

    use super::*;
    use crate::branch::{History, Verdict, best_match};

    const SINGLE: &str =
        r#"{"node":"a","epoch":1,"position":{"epoch":1,"lsn":9},"hlc":90,"segment":[6,3]}"#;
    const BATCH: &str = concat!(
        r#"{"node":"a","epoch":1,"position":{"epoch":1,"lsn":9},"hlc":90,"segment":[6,3],"#,
        r#""earlier":[{"after":0,"last":3,"hlc":30,"digest":1},"#,
        r#"{"after":3,"last":6,"hlc":60,"digest":2}]}"#
    );

    /// A node that was promoted after record 7, with this digest of the records 4 to 6.
    struct Promoted(u64);

    impl History for Promoted {
        fn state(&mut self) -> Result<LogState> {
            let entry = |epoch, lsn| EpochEntry {
                epoch: Epoch(epoch),
                leader: NodeId(1),
                first_lsn: Lsn(lsn),
            };
            let epochs = EpochTable::from_entries(vec![entry(1, 1), entry(2, 8)]).expect("ordered");
            Ok(LogState { node: "b".into(), epochs, end: Lsn(8), is_leader: true })
        }

        fn timestamp(&mut self, _: Lsn) -> Result<Option<Hlc>> {
            Ok(None)
        }

        fn is_lost_in_failover(&mut self, _: LostRecord) -> Result<bool> {
            Ok(true)
        }

        fn digest(&mut self, after: Lsn, last: Lsn) -> Option<u64> {
            ((after, last) == (Lsn(3), Lsn(6))).then_some(self.0)
        }
    }

    #[test]
    fn the_format_is_pinned() {
        for json in [SINGLE, BATCH] {
            let claim: BranchClaim = serde_json::from_str(json).expect("a claim");
            assert_eq!(serde_json::to_string(&claim).expect("valid JSON"), json);
        }
    }

    #[test]
    fn a_log_that_ends_within_a_batch_is_compared_with_segments_that_are_not_uploaded_yet() {
        let dir = tempfile::tempdir().expect("a folder");
        let location = Location::open(&dir.path().display().to_string(), None).expect("a location");
        location.write(&layout::claim("s"), BATCH.as_bytes()).expect("writable");
        let verdict = |digest| {
            best_match(&location, "s", None, &mut Promoted(digest)).expect("readable").verdict
        };
        assert_eq!(verdict(2), Verdict::Supersedes);
        assert!(matches!(verdict(7), Verdict::Diverges(_)));
    }
}
