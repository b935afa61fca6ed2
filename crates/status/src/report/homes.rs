//! The homes in a report, and in the replies of HOME LIST and HOME DEFAULT.

use serde::{Deserialize, Serialize};
use trefoil_replica::HomeState;
use trefoil_wire::resp::client::Value;

use super::KeyBytes;
use crate::decode::decode;

/// One rule, or the default home. A report has one node's view, and the cluster status the worst of
/// any region.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct HomeRule {
    pub prefix: KeyBytes,
    /// The default home has none.
    pub db: Option<u64>,
    /// The home, unless the rule is local, deleted or being deleted.
    pub region: Option<String>,
    /// Every region runs all commands on its keys itself.
    pub local: bool,
    /// A majority elects the home, and `region` is only the preferred one.
    pub majority: bool,
    /// The region that a majority has elected, if there is one.
    pub elected: Option<String>,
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
    /// Tells apart the rules whose prefix the reader may not see.
    #[serde(skip_serializing)]
    pub(crate) hidden_id: Option<String>,
}

/// What a rule does with the commands on its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HomeChoice<'a> {
    /// They run in this region.
    Region(&'a str),
    /// They run in the region that a majority elects, preferably this one.
    Majority(&'a str),
    /// They run in the client's region.
    Local,
    /// The rule is deleted.
    NoRule,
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

    /// Decodes the reply of HOME DEFAULT.
    #[must_use]
    pub fn of_default(reply: &Value) -> Option<HomeRule> {
        decode(reply)
    }

    #[must_use]
    pub fn is_default(&self) -> bool {
        self.db.is_none()
    }

    #[must_use]
    pub fn choice(&self) -> HomeChoice<'_> {
        match &self.region {
            Some(region) => self.moved_to(region),
            None if self.local => HomeChoice::Local,
            None => HomeChoice::NoRule,
        }
    }

    /// The choice that moves this rule to `region`, and keeps its kind.
    #[must_use]
    pub fn moved_to<'a>(&self, region: &'a str) -> HomeChoice<'a> {
        if self.majority { HomeChoice::Majority(region) } else { HomeChoice::Region(region) }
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
            (_, None) => "keys without a rule".into(),
            (true, Some(db)) => format!("database {db}"),
            (false, Some(0)) => format!("prefix {}", self.prefix),
            (false, Some(db)) => format!("prefix {} in database {db}", self.prefix),
        }
    }
}

/// A region that an operator has taken out of service.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Evacuated {
    pub region: String,
    /// It was declared lost, so its homes were moved by force.
    pub lost: bool,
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

/// The commands on one prefix that the default home has answered for other regions.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct HomeWait {
    pub prefix: KeyBytes,
    pub db: u64,
    pub commands: u64,
    /// The sum of their latencies, without blocking commands.
    pub waited_ms: u64,
    /// The command that makes the prefix local. Only the cluster status has it.
    pub make_local: String,
}

impl HomeWait {
    /// A rule for its keys, with no home yet.
    #[must_use]
    pub fn rule(&self) -> HomeRule {
        HomeRule { prefix: self.prefix.clone(), db: Some(self.db), ..HomeRule::default() }
    }
}
