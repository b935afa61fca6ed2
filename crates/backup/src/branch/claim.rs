//! The marker with which a writer announces the newest records of a branch before it uploads them.

use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, Lsn, Position};

use crate::error::Result;
use crate::layout;
use crate::location::Location;
use crate::marker::Marker;

/// The newest record of a branch, which may still be on its way.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The leader whose log had the record.
    pub(crate) node: String,
    /// The epoch that it led.
    pub(crate) epoch: Epoch,
    /// The record.
    pub(crate) position: Position,
    /// The record's timestamp, if the node still had it in its log.
    pub(crate) hlc: Option<u64>,
    /// The record before the announced segment, and the digest of the segment's records.
    pub(crate) segment: Option<(Lsn, u64)>,
}

impl Claim {
    pub(crate) fn read(location: &Location, stream: &str) -> Result<Marker<Claim>> {
        Marker::read(location, layout::claim(stream))
    }

    /// The claimed position. None: there is no readable claim, which must not prevent a restore.
    pub(crate) fn position(location: &Location, stream: &str) -> Option<Position> {
        Some(Claim::read(location, stream).ok()?.value?.position)
    }

    /// Replaces the claim `seen`. Returns false if another writer has replaced it first.
    pub(crate) fn replace(
        &self,
        location: &Location,
        stream: &str,
        seen: Option<&Claim>,
    ) -> Result<bool> {
        let marker = Claim::read(location, stream)?;
        Ok(marker.value.as_ref() == seen && marker.replace(location, self)?)
    }
}
