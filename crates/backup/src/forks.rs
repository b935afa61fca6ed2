//! The list of a stream's branches, and the operator's choice among them.

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::layout::{self, MAIN};
use crate::location::Location;
use crate::marker::Marker;

/// The branches of a stream that has forked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Branches {
    /// Their names, oldest first.
    pub names: Vec<String>,
    /// The branch that restores use. Every fork clears it.
    pub chosen: Option<String>,
}

impl Default for Branches {
    fn default() -> Branches {
        Branches { names: vec![MAIN.into()], chosen: None }
    }
}

impl Branches {
    pub(crate) fn read(location: &Location, trunk: &str) -> Result<Branches> {
        let name = layout::branches(trunk);
        let marker = Marker::<Branches>::read(location, name.clone())?;
        marker.check()?;
        let branches = marker.value.unwrap_or_default();
        let is_valid = branches.names.iter().all(|name| layout::is_branch(name))
            && branches.names.first().is_some_and(|name| name == MAIN)
            && branches.chosen.iter().all(|name| branches.names.contains(name));
        if is_valid { Ok(branches) } else { Err(Error::Damaged(name)) }
    }

    /// Whether restores use this branch unless they are told otherwise.
    #[must_use]
    pub fn is_default(&self, name: &str) -> bool {
        self.chosen.as_deref().map_or(self.names == [name], |chosen| chosen == name)
    }

    /// Whether an operator has preferred another branch to this one.
    pub(crate) fn is_dismissed(&self, name: &str) -> bool {
        self.chosen.as_deref().is_some_and(|chosen| chosen != name)
    }

    /// Every stream has a main branch, so that name yields to one that only this stream has.
    pub(crate) fn pick<'n>(&'n self, requested: &'n [String]) -> Result<Option<&'n String>> {
        let mut own = requested.iter().filter(|name| *name != MAIN && self.names.contains(name));
        match (own.next(), own.next()) {
            (Some(a), Some(b)) => {
                Err(Error::NoSuchPoint(format!("{a} and {b} exclude each other")))
            }
            (own, _) => {
                Ok(own.or(requested.iter().find(|name| *name == MAIN)).or(self.chosen.as_ref()))
            }
        }
    }
}
