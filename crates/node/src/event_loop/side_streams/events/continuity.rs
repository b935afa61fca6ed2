//! Tracks whether a node's subscribers have had every keyspace event.

/// The state of a node's sources, taken together.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Continuity {
    /// Events have just been turned on or subscribed to, and some source has yet to confirm.
    #[default]
    Starting,
    /// Every source sends its events.
    Unbroken,
    /// Some source does not, and a subscriber would miss its events.
    Broken,
}

impl Continuity {
    /// Takes in whether all sources have confirmed, and whether a stream has ended since the last
    /// call. Returns true if the current subscribers may have missed an event.
    pub(super) fn advance(&mut self, has_all: bool, has_lost_stream: bool) -> bool {
        let before = *self;
        *self = match before {
            _ if has_all => Continuity::Unbroken,
            Continuity::Starting if !has_lost_stream => Continuity::Starting,
            _ => Continuity::Broken,
        };
        has_lost_stream || (before == Continuity::Broken) != (*self == Continuity::Broken)
    }

    /// More sources are needed, because events were turned on. That alone is no gap.
    pub(super) fn on_new_demand(&mut self) {
        if *self == Continuity::Unbroken {
            *self = Continuity::Starting;
        }
    }

    /// Subscribers no longer wait for the missing sources, if there are any.
    pub(super) fn on_admitted(&mut self) {
        if *self == Continuity::Starting {
            *self = Continuity::Broken;
        }
    }
}
