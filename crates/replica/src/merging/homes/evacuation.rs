//! The marks of evacuated regions. A mark is stored beside the rules, so one record sets it and
//! moves the region's homes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trefoil_clock::RegionId;
use trefoil_replication::multi_leader::homes::Prefix;
use trefoil_store::catalog::{Catalog, Change, Namespace};

/// The first byte of the entry's name.
pub(super) const EVACUATION: u8 = b'e';

/// Keeps clients away from a region, and remembers the homes that it has given up.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Evacuation {
    /// An operator has declared the region lost.
    pub is_lost: bool,
    /// Its former rules, each with the region that took it.
    pub moved: BTreeMap<Prefix, RegionId>,
}

impl Evacuation {
    /// Whether a region has a mark.
    pub(crate) fn exists(catalog: &Catalog, region: RegionId) -> bool {
        catalog.get(Namespace::Homes, &name(region)).is_some()
    }

    /// The change that makes this the mark of `region`.
    #[must_use]
    pub fn to_change(&self, region: RegionId) -> Change {
        let value = postcard::to_vec(self).expect("a vector takes any value");
        Change { name: name(region).into(), value: Some(value) }
    }

    /// The change that removes the mark of `region`.
    #[must_use]
    pub fn removal(region: RegionId) -> Change {
        Change { name: name(region).into(), value: None }
    }
}

fn name(region: RegionId) -> [u8; 2] {
    [EVACUATION, region.0 as u8]
}
