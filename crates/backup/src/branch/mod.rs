//! Keeps the histories of a stream apart when they fork.
//!
//! A node whose disk was rolled back, or a copy of a node, reuses log positions for other records.
//! Each such history gets a *branch*: a stream folder with its own base backups.
//!
//! Invariants: a writer adds to a branch only after comparing the branch's newest records with its
//! own log, and announces them with a conditional write of the branch's claim. No writer or reader
//! decides which branch is the right one; an operator records that with [`choose`].

mod claim;
mod matching;
mod select;
mod survey;

use crate::error::{Error, Result};
pub use crate::forks::Branches;
use crate::inventory::Inventory;
use crate::layout;
use crate::location::Location;
use crate::manifest::Source;
use crate::marker::Marker;
pub(crate) use claim::{Announced, BranchClaim};
pub(crate) use matching::{BranchMatch, Verdict, best_match};
pub use matching::{History, LogState};

/// Whether restores use the branch of `source` unless they are told otherwise.
///
/// # Errors
/// The stream's list of branches cannot be read.
pub fn is_default(location: &Location, source: &Source) -> Result<bool> {
    Ok(Branches::read(location, source.trunk())?.is_default(source.branch()))
}

/// Adds a branch to a stream, and returns the branch's stream id.
pub(crate) fn fork(location: &Location, trunk: &str) -> Result<String> {
    let name = format!("b{:08x}", rand::random::<u32>());
    Marker::<Branches>::update(location, &layout::branches(trunk), |marker| {
        marker.check()?;
        let mut names = marker.value.clone().unwrap_or_default().names;
        // A write whose reply was lost may have succeeded.
        if names.contains(&name) {
            return Ok(None);
        }
        names.push(name.clone());
        Ok(Some(Branches { names, chosen: None }))
    })?;
    Ok(layout::stream_of(trunk, &name))
}

/// Makes a branch the one that restores use for its stream.
///
/// # Errors
/// The location cannot be written, or the stream has forked again since `inventory` was read.
pub fn choose(location: &Location, inventory: &Inventory, trunk: &str, name: &str) -> Result<()> {
    let names = inventory.branches_of(trunk).names;
    Marker::<Branches>::update(location, &layout::branches(trunk), |marker| {
        if marker.value.iter().flat_map(|it| &it.names).any(|name| !names.contains(name)) {
            return Err(Error::Source("the archive has just forked again; look again".into()));
        }
        Ok(Some(Branches { names: names.clone(), chosen: Some(name.into()) }))
    })
}
