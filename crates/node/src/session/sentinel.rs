//! Sessions on the Sentinel port. They see neither the data nor the applications' channels.

use trefoil_commands::Availability;

use super::{Restrictions, Session};
use crate::node::Node;
use crate::node::pubsub::Hub;
use crate::table::Entry;

impl Session {
    /// Whether the client connected to `sentinel-port`.
    #[must_use]
    pub fn is_sentinel(&self) -> bool {
        self.restrictions.has(Restrictions::SENTINEL)
    }

    /// The channels that this client can subscribe to.
    #[must_use]
    pub fn hub<'n>(&self, node: &'n Node) -> &'n Hub {
        if self.is_sentinel() { &node.sentinel_hub } else { &node.hub }
    }

    /// Whether the command exists on the port that the client connected to.
    pub(crate) fn port_has(&self, entry: &Entry) -> bool {
        !self.is_sentinel() || entry.spec.on_sentinel_port == Availability::Yes
    }
}
