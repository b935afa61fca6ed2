//! The rules of homed keys in a report, and in the reply of HOME LIST.

use serde::{Deserialize, Serialize};
use trefoil_replica::HomeState;
use trefoil_wire::resp::client::Value;

use super::KeyBytes;
use crate::decode::decode;

/// One rule. A report has one node's view, and the cluster status the worst of any region.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct HomeRule {
    pub prefix: KeyBytes,
    pub db: u64,
    /// The home, unless the rule is deleted or being deleted.
    pub region: Option<String>,
    pub state: String,
    /// The Unix time of its last change.
    pub changed_ms: u64,
    pub waiting_for: Vec<String>,
    pub overlaps: Vec<Overlap>,
    /// It is from a backup, and no region has taken it over yet.
    #[serde(skip_serializing)]
    pub restored: bool,
    /// How long it has been changing, if that is too long. HOME LIST does not say.
    #[serde(skip_serializing)]
    pub(crate) stuck_ms: Option<u64>,
}

/// A region that a change was forced without.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Overlap {
    pub region: String,
    /// The Unix time at which it learned of the change.
    pub until_ms: Option<u64>,
}

impl HomeRule {
    /// Decodes the reply of HOME LIST.
    #[must_use]
    pub fn list(reply: &Value) -> Vec<HomeRule> {
        decode(reply)
    }

    #[must_use]
    pub fn is(&self, state: HomeState) -> bool {
        self.state == state.name()
    }

    /// The regions that have not learned of a forced change.
    #[must_use]
    pub fn unaware(&self) -> Vec<&str> {
        self.overlaps.iter().filter(|it| it.until_ms.is_none()).map(|it| &*it.region).collect()
    }

    /// Describes the keys that it matches.
    #[must_use]
    pub fn keys(&self) -> String {
        match (self.prefix.0.is_empty(), self.db) {
            (true, db) => format!("database {db}"),
            (false, 0) => format!("prefix {}", self.prefix),
            (false, db) => format!("prefix {} in database {db}", self.prefix),
        }
    }
}

/// The commands that were forwarded to a home. A report has one node's and no `from`; the cluster
/// status has those of all nodes of a region.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct HomeForwarding {
    pub from: String,
    pub to: String,
    pub commands: u64,
    /// The moving average of the slowest node, without blocking commands.
    pub latency_ms: Option<u64>,
}
