//! The rules of homed keys as a replica stores and publishes them.
//!
//! `trefoil_replication::multi_leader::homes` decides, and `multi_leader::homes` drives it. The
//! routing table follows from the catalog, so followers have their leader's, and a restart or
//! failover keeps it. A leader only adds that it withholds its own keys until they are confirmed.

mod confirmation;
mod evacuation;
mod forwarding;
mod stored;
mod waits;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use trefoil_clock::Lsn;
use trefoil_config::region_map::RegionMap;
use trefoil_replication::multi_leader::homes::{Directory, HomeTable};
use trefoil_store::catalog::{Catalog, Namespace};

use crate::sync::lock;
pub(crate) use confirmation::{Handover, Stage};
pub use evacuation::Evacuation;
pub use forwarding::{Forwarded, Forwarding};
pub use stored::{RestoredHome, Stored, preferred_change, restored_changes, rule_changes};
pub(crate) use stored::{
    acceptance_change, handover_change, intact_change, leaders_change, vote_change,
};
pub use trefoil_replication::multi_leader::homes::{LOCAL, Prefix};
pub use waits::{PrefixWait, Waits};

/// The most rules of a cluster.
pub const RULES_MAX: usize = 256;
/// The most prefixes that have ever had a rule. A deleted rule leaves a tombstone.
pub const PREFIXES_MAX: usize = 4_096;
/// The longest prefix, in bytes.
pub const PREFIX_LEN_MAX: usize = 1_024;

/// The state that a node's threads share.
#[derive(Default)]
pub struct Homes {
    /// The table, and the version that it was built for. Versions only grow, even across a reload,
    /// or a worker could take an old table for the current one.
    table: Mutex<(u64, Option<Arc<HomeTable>>)>,
    /// The cluster has a default home. It changes under the lock of `table`.
    has_default: AtomicBool,
    /// Counts the changes that the catalog does not show.
    invalidations: AtomicU64,
    /// A role generation, and its newest record that no crash or failover can lose.
    pub(crate) durable: Mutex<(u64, Lsn)>,
    /// Whether this leader has asked the other regions if its rules still hold.
    stage: Mutex<Stage>,
    /// Copies of what `stage` implies: it is not confirmed, and this region's keys wait.
    is_unconfirmed: AtomicBool,
    is_withholding: AtomicBool,
    /// A recent time on the monotonic clock at which this process was running, or 0.
    running_ms: AtomicU64,
    /// The commands that this node has sent to other regions.
    pub forwarding: Forwarding,
    /// Those of them that went to the default home, by prefix.
    pub waits: Waits,
}

impl Homes {
    #[inline]
    pub(crate) fn version(&self, catalog: &Catalog) -> u64 {
        catalog.version(Namespace::Homes) + self.invalidations.load(SeqCst)
    }

    #[inline]
    pub(crate) fn has_default(&self) -> bool {
        self.has_default.load(SeqCst)
    }

    pub(crate) fn set_has_default(&self, has_default: bool) {
        let _table = lock(&self.table);
        // The version rises first, so no thread takes the old table for one with the new value.
        self.invalidations.fetch_add(1, SeqCst);
        self.has_default.store(has_default, SeqCst);
    }

    /// The current table. Without a `map`, it is the one that a proxy has adopted.
    pub(crate) fn table<'m>(
        &self,
        catalog: &Catalog,
        map: impl FnOnce() -> Option<&'m RegionMap>,
    ) -> Option<Arc<HomeTable>> {
        let (mut cached, version) = (lock(&self.table), self.version(catalog));
        debug_assert!(cached.0 <= version, "a version of the rules is never reused");
        if let Some(map) = map().filter(|_| cached.0 != version) {
            let table = HomeTable::new(Stored::read(catalog).directory(map, self.has_default()));
            let table = if self.is_withholding.load(SeqCst) { table.withheld() } else { table };
            *cached = (version, Some(Arc::new(table)));
        }
        cached.1.clone()
    }

    /// Has the table built again, because of a change outside the catalog.
    pub(crate) fn invalidate(&self, catalog: &Catalog) {
        self.invalidations.fetch_add((self.version(catalog) != 0).into(), SeqCst);
    }

    /// Makes a proxy route by its leader's directory.
    pub fn adopt(&self, directory: Option<Directory>) {
        let mut cached = lock(&self.table);
        if cached.1.as_deref().map(HomeTable::directory) != directory.as_ref() {
            cached.1 = directory.map(|it| Arc::new(HomeTable::new(it)));
            self.invalidations.fetch_add(1, SeqCst);
        }
    }
}
