//! Decides which connections get the errors of an outage (ADR 62).
//!
//! Job queues reconnect when they lose their connection, but exit on an error reply. So a consumer,
//! which is a connection that has sent a blocking command, gets no such error. Its command waits if
//! it has certainly not run, and otherwise the connection is closed.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::settings::PresentationSettings;
use trefoil_wire::refusal::{ErrorReply, Outage};

use super::Session;
use crate::node::Node;
use crate::table::Names;

/// The library name of `trefoil status` and the other tools, which report outages.
const OWN_TOOLS: &[u8] = PresentationSettings::REVEAL_ROLE[3].as_bytes();

impl Session {
    /// Whether it waits through an outage instead of getting errors. Other nodes and the gateways
    /// never do, because they act on those errors.
    pub(crate) fn waits_out_outages(&self, node: &Node) -> bool {
        self.names == Names::Client
            && !self.is_peer()
            && match node.replica.settings.presentation.reports_outages() {
                None => self.is_consumer,
                Some(reports) => !reports && *self.record.labels().lib_name != *OWN_TOOLS,
            }
    }

    /// Whether the connection is closed instead of getting this error.
    pub(crate) fn closes_on(&self, node: &Node, error: &ErrorReply) -> bool {
        let closes = match error.outage() {
            Some(Outage::Unavailable | Outage::Unknown) => true,
            Some(Outage::LostBranch) => !self.is_explicit(),
            Some(Outage::Leaving) | None => false,
        };
        closes && self.waits_out_outages(node)
    }

    /// Counts and logs that the connection is closed in place of `error`.
    pub(crate) fn on_closed_by_outage(&self, node: &Node, error: &ErrorReply) {
        node.replica.replication.outage_disconnections.fetch_add(1, Relaxed);
        self.close_celery_subscriptions(node);
        let error: String = error.text().chars().take(200).flat_map(char::escape_debug).collect();
        tracing::warn!(
            "closing client {} instead of replying with an error (see outage-errors): {error}",
            self.address.id
        );
    }
}
