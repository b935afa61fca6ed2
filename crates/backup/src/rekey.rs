//! Encrypts a location's files with the current key, so that older keys can be retired.

use crate::Progress;
use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::location::Location;

/// The result of a key rotation.
#[derive(Default, Debug)]
pub struct Report {
    /// Files that were encrypted with the current key now.
    pub rewritten: u64,
    /// Files that had the current key already.
    pub unchanged: u64,
    /// Why each of the other files could not be read.
    pub problems: Vec<Error>,
}

/// Replaces each file atomically, so the command can be interrupted and repeated.
///
/// # Errors
/// The location cannot be read or written. Bad files are reported, not returned as errors.
pub fn rekey(location: &Location, inventory: &Inventory, progress: Progress<'_>) -> Result<Report> {
    let files = || inventory.files.values().filter(|file| inventory.is_own(&file.name));
    let (mut done, total) = (0, files().map(|file| file.bytes).sum());
    let mut report = Report::default();
    for file in files() {
        match location.reencrypt(&file.name) {
            Ok(true) => report.rewritten += 1,
            Ok(false) => report.unchanged += 1,
            // It was pruned after the listing.
            Err(Error::Missing(_)) => {}
            Err(error @ Error::Access { .. }) => return Err(error),
            Err(problem) => report.problems.push(problem),
        }
        done += file.bytes;
        progress(done, total);
    }
    Ok(report)
}
