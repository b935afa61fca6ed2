//! Reserves a location for one cluster.

use crate::error::{Error, Result};
use crate::inventory::{backup_ids, read_manifest};
use crate::layout::OWNERS;
use crate::location::Location;
use crate::manifest::Source;
use crate::marker::Marker;

/// Adds a stream to the location's owners. Of two clusters that try this at once, one fails.
pub(crate) fn register(location: &Location, source: &Source) -> Result<()> {
    Marker::<Vec<Source>>::update(location, OWNERS, |marker| {
        let mut owners = marker.value.clone().unwrap_or_default();
        if owners.iter().any(|owner| owner.trunk() == source.trunk()) {
            return Ok(None);
        }
        let conflicts = owners.iter().any(|owner| owner.conflicts_with(source));
        if !check_backups(location, source)? && conflicts {
            return Err(Error::OtherCluster(location.to_string()));
        }
        owners.push(source.clone());
        Ok(Some(owners))
    })
}

/// Release 0.2.0 wrote no list of owners. Returns whether the stream has a backup already.
fn check_backups(location: &Location, source: &Source) -> Result<bool> {
    let (mut conflicts, mut is_newest) = (false, true);
    for id in backup_ids(location)?.iter().rev() {
        let parts = match read_manifest(location, id) {
            Ok(manifest) => manifest.parts,
            Err(error @ Error::Access { .. }) => return Err(error),
            Err(error @ Error::Key(..)) if is_newest => return Err(error),
            Err(_) => continue,
        };
        if parts.iter().any(|part| part.source.trunk() == source.trunk()) {
            return Ok(true);
        }
        conflicts |= parts.iter().any(|part| part.source.conflicts_with(source));
        is_newest = false;
    }
    if conflicts { Err(Error::OtherCluster(location.to_string())) } else { Ok(false) }
}
