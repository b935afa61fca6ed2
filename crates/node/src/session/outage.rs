//! Decides which connections get the errors of an outage (ADR 62).
//!
//! Job queues reconnect when they lose their connection, but exit on an error reply. So a consumer,
//! which is a connection that has sent a blocking command, gets no such error. Its command waits if
//! it has certainly not run, and otherwise the connection is closed.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::settings::PresentationSettings;

use super::Session;
use crate::node::Node;
use crate::table::Names;

/// The library name of `trefoil status` and the other tools, which report outages.
const OWN_TOOLS: &[u8] = PresentationSettings::REVEAL_ROLE[3].as_bytes();

/// What an error reply says about the cluster, if it is not about the command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outage {
    /// The command has not run, and may succeed later.
    Unavailable,
    /// The command has not run, because the node is leaving its cluster.
    Leaving,
    /// The command may have run.
    Unknown,
    /// A failover has lost writes that the session had observed.
    LostBranch,
}

impl Outage {
    /// Classifies an error's text, which may come from another node and another release.
    pub(crate) fn of(error: &str) -> Option<Outage> {
        let cause = error.strip_prefix("EXECABORT Transaction discarded because of: ");
        let (code, rest) = cause.unwrap_or(error).split_once(' ')?;
        let begins = |starts: &[&str]| starts.iter().any(|start| rest.starts_with(start));
        // A script may use these codes for errors of its own, so most need the node's wording too.
        match (code, rest) {
            ("MASTERDOWN", _) if !is_user_refusal(rest) => Some(Outage::Unavailable),
            ("NOQUORUM", _) if rest.contains("nothing was done") => Some(Outage::Unavailable),
            ("NOREPLICAS", _) if begins(&["Not enough good"]) => Some(Outage::Unavailable),
            ("LOADING", _) if begins(&["Redis is", "this leader", "this new"]) => {
                Some(Outage::Unavailable)
            }
            ("TRYAGAIN", _)
                if begins(&[
                    "this node cannot tell",
                    "this slot is being",
                    "the shard's slots",
                ]) =>
            {
                Some(Outage::Unavailable)
            }
            ("MISCONF", rest) if rest.ends_with("use another node") => Some(Outage::Leaving),
            ("UNKNOWN", rest) if rest.contains("may or may not") || rest.contains("in part") => {
                Some(Outage::Unknown)
            }
            ("LOSTBRANCH", _) => Some(Outage::LostBranch),
            _ => None,
        }
    }
}

/// Whether another node has refused the client's user. That can last in a healthy cluster.
pub(crate) fn is_user_refusal(error: &str) -> bool {
    error.contains("the client's user has been deleted")
}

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
    pub(crate) fn closes_on(&self, node: &Node, error: &str) -> bool {
        let closes = match Outage::of(error) {
            Some(Outage::Unavailable | Outage::Unknown) => true,
            Some(Outage::LostBranch) => !self.is_explicit(),
            Some(Outage::Leaving) | None => false,
        };
        closes && self.waits_out_outages(node)
    }

    /// Counts and logs that the connection is closed in place of `error`.
    pub(crate) fn on_closed_by_outage(&self, node: &Node, error: &str) {
        node.replica.replication.outage_disconnections.fetch_add(1, Relaxed);
        self.close_celery_subscriptions(node);
        let error: String = error.chars().take(200).flat_map(char::escape_debug).collect();
        tracing::warn!(
            "closing client {} instead of replying with an error (see outage-errors): {error}",
            self.address.id
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::{LOST, UNBLOCKED, UNDECIDED};

    #[test]
    fn only_the_errors_of_an_outage_are_recognized() {
        let aborted =
            "EXECABORT Transaction discarded because of: NOQUORUM 1 of 2; nothing was done";
        for (error, outage) in [
            (aborted, Some(Outage::Unavailable)),
            (UNDECIDED, Some(Outage::Unavailable)),
            ("UNKNOWN late: the write may or may not take effect", Some(Outage::Unknown)),
            (LOST, Some(Outage::LostBranch)),
            ("EXECABORT Transaction discarded because of previous errors.", None),
            ("UNKNOWN job 17", None),
            ("TRYAGAIN no free slot", None),
            ("LOADING the model", None),
            ("MASTERDOWN the client's user has been deleted, or has not reached this node", None),
            ("TRYAGAIN a key was written or deleted during MIGRATE", None),
            ("MISCONF Errors writing to the log", None),
            ("READONLY You can't write against a read only replica.", None),
            (UNBLOCKED, None),
        ] {
            assert_eq!(Outage::of(error), outage, "{error}");
        }
    }
}
