//! A session's state for homed keys. Only sessions in a multi-leader cluster have any.

use trefoil_clock::{Dot, NodeId, RegionId};
use trefoil_config::settings::Settings;
use trefoil_replication::single_leader::Consistency;

use super::Session;
use crate::node::pubsub::messages::Publisher;

/// After new input, at most this many plain commands still follow an ordered one to the default
/// home. A connection that always has commands in flight would otherwise never return to its own
/// region.
const PLAIN_BEHIND_MAX: u16 = 16;

/// What routing by home remembers about a session.
#[derive(Default)]
pub(crate) struct HomeRoutes {
    /// The session is a stream from another region.
    pub(crate) is_from_other_region: bool,
    /// That region, if the stream has a causal handoff.
    pub(crate) caller: Option<RegionId>,
    /// The first claim under which this majority home has replied to it since its last token. The
    /// caller confirms that claim before it releases the replies.
    pub(crate) unconfirmed_claim: Option<Dot>,
    /// On a proxy: the version of the table that routed the last command.
    pub(crate) version: u64,
    /// The home of the current command's keys.
    pub(crate) current: Option<RegionId>,
    /// A majority elects that home.
    pub(crate) is_majority: bool,
    /// That is the default home, and the command is ordered.
    pub(crate) is_ordered: bool,
    /// This region's leader has returned the next command, which may be one that only it can
    /// recognize as ordered.
    pub(crate) is_returned: bool,
    /// The number of plain commands that may still follow the last ordered one there.
    plain_left: u16,
    /// The current command only reads, and may use this region's copy.
    pub(crate) uses_copy: bool,
    /// The home of the last write's keys, whose replicas WAIT counts.
    pub(crate) last_write: Option<RegionId>,
    /// It describes the last WATCH, and counts only while keys are watched.
    pub(crate) watch: Option<HomeWatch>,
}

impl HomeRoutes {
    /// Lets the plain commands that have arrived with an ordered one follow it.
    pub(crate) fn on_ordered(&mut self) {
        self.plain_left = u16::MAX;
    }

    pub(super) fn on_received(&mut self) {
        self.is_returned = false;
        self.plain_left = self.plain_left.min(PLAIN_BEHIND_MAX);
    }

    /// Whether one more plain command may follow.
    pub(crate) fn take_place_behind(&mut self) -> bool {
        let has_place = self.plain_left > 0;
        self.plain_left -= u16::from(has_place);
        has_place
    }
}

/// Where a session watches keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HomeWatch {
    pub(crate) home: Option<RegionId>,
    /// It is the default home.
    pub(crate) is_ordered: bool,
    /// A majority elects it.
    pub(crate) is_majority: bool,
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

    /// Whether it is a recorded stream with replies that only a provisional record can hold.
    #[inline]
    pub(crate) fn has_replies_in_term(&self) -> bool {
        self.journal.as_ref().is_some_and(|it| it.has_replies_in_term())
    }

    /// The claim that the region at the other end of this stream has to confirm, with the token
    /// that follows its commands.
    pub fn take_unconfirmed_claim(&mut self) -> Option<Dot> {
        self.routes.as_mut()?.homes.unconfirmed_claim.take()
    }

    /// The publisher of its messages outside a transaction.
    pub(crate) fn publisher(&self) -> Publisher {
        let is_remote = self.routes.as_ref().is_some_and(|it| it.homes.is_from_other_region);
        Publisher { is_remote, ..Publisher::default() }
    }

    /// Whether the default home runs the current command as an ordered one.
    #[inline]
    pub(crate) fn is_ordered_by_home(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.homes.is_ordered)
    }

    /// See [`HomeRoutes::is_returned`].
    pub(crate) fn is_returned(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.homes.is_returned)
    }

    /// Whether routing a command without a home has anything to check or to reset.
    #[inline]
    pub(crate) fn has_home_state(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| {
            let HomeRoutes { current, last_write, uses_copy, .. } = routes.homes;
            current.or(last_write).is_some()
                || uses_copy
                || self.has_majority_home()
                || routes.homes.is_from_other_region
        })
    }

    /// Whether it is a stream from another region whose client would not find its writes to keys
    /// without a home. Such commands go back.
    #[inline]
    pub(crate) fn needs_homed_keys(&self) -> bool {
        let homes = self.routes.as_ref().map(|it| &it.homes);
        homes.is_some_and(|it| it.is_from_other_region && it.caller.is_none())
    }

    /// Takes a SESSION RESUME as the start of a causal handoff, if the session is a stream from
    /// another `region`.
    pub fn begins_handoff(&mut self, region: RegionId) -> bool {
        let Some(homes) = self.routes.as_mut().map(|it| &mut it.homes) else { return false };
        homes.caller = homes.is_from_other_region.then_some(region);
        homes.is_from_other_region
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
