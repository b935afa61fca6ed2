//! A session's state for homed keys. Only sessions in a cluster with rules have any.

use trefoil_clock::{NodeId, RegionId};
use trefoil_config::settings::Settings;
use trefoil_replication::single_leader::Consistency;

use super::Session;

/// What routing by home remembers about a session.
#[derive(Default)]
pub(crate) struct HomeRoutes {
    /// The session is a stream from another region. Its client would not find the writes to keys
    /// whose rule has been deleted meanwhile, so those commands go back.
    pub(crate) is_from_other_region: bool,
    /// On a proxy: the version of the table that routed the last command.
    pub(crate) version: u64,
    /// The home of the current command's keys.
    pub(crate) current: Option<RegionId>,
    /// The current command only reads, and may use this region's copy.
    pub(crate) uses_copy: bool,
    /// The home of the last write's keys, whose replicas WAIT counts.
    pub(crate) last_write: Option<RegionId>,
    /// It describes the last WATCH, and counts only while keys are watched.
    pub(crate) watch: Option<HomeWatch>,
}

/// Where a session watches keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HomeWatch {
    pub(crate) home: Option<RegionId>,
    /// The home's leader, if that is in another region.
    pub(crate) at: Option<NodeId>,
    /// The generation of the rules at that time.
    pub(crate) generation: u128,
}

impl Session {
    /// Whether the current command's keys have a home, which orders it without a primary.
    #[inline]
    pub(crate) fn is_homed(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.homes.current.is_some())
    }

    /// Whether it runs commands that another region has forwarded to this home.
    pub(crate) fn is_from_other_region(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.homes.is_from_other_region)
    }

    /// Whether it watches keys on any node.
    pub(crate) fn is_watching(&self) -> bool {
        self.needs_leader() || self.watched() > 0
    }

    /// Whether it watches keys in another region.
    pub(crate) fn watches_other_region(&self) -> bool {
        let watch = || self.routes.as_ref()?.homes.watch?.at;
        self.needs_leader() && watch().is_some()
    }

    /// Whether its reads of homed keys use this region's copy. A stream has its client's level,
    /// and not this node's default.
    pub(crate) fn reads_copies(&self, settings: &Settings) -> bool {
        let is_chosen = || self.freshness.as_ref().is_some_and(|it| it.consistency.is_some());
        self.consistency(settings) == Consistency::Eventual && (!self.is_peer() || is_chosen())
    }

    /// Whether the current command was routed to this region's copy of homed keys.
    pub(crate) fn uses_copy(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.homes.uses_copy)
    }
}
