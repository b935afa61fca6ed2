//! The progress of a rolling upgrade.

use serde::Serialize;
use trefoil_clock::FeatureLevel;

use super::answer::Answer;
use super::topology::Node;
use crate::names::short;

/// A node's release and feature levels.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Release {
    pub(super) version: Option<String>,
    /// The level in force on the node.
    pub(super) feature_level: Option<u64>,
    pub(super) feature_level_supported: Option<u64>,
}

impl Release {
    pub(super) fn of(answer: &Answer) -> Release {
        let reported = Release {
            version: answer.info("trefoil_version").map(str::to_owned),
            feature_level: answer.number("feature_level"),
            feature_level_supported: answer.number("feature_level_supported"),
        };
        // Release 0.2.0 calls itself 0.1.0, but the real 0.1.0 has no REPLICATION STATUS.
        let has_status = answer.report().get("max-lag-ms").is_some();
        if reported.version.as_deref() != Some("0.1.0") || !has_status {
            return reported;
        }
        let level = Some(FeatureLevel::V0_2.0.into());
        let version = FeatureLevel::V0_2.release().map(str::to_owned);
        Release { version, feature_level: level, feature_level_supported: level }
    }
}

/// The cluster's feature level, and what keeps it from rising.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Upgrade {
    /// The lowest level in force on a node that answered.
    pub(super) feature_level: u64,
    /// The highest level that any node supports.
    pub(super) supported: u64,
    pub(super) finished: bool,
    pub(super) waiting_for: Vec<Holdout>,
}

/// A member that keeps the level from rising.
#[derive(Debug, Serialize)]
pub(super) struct Holdout {
    /// Its id. Empty for a region that has never been reached.
    pub(super) node: String,
    pub(super) name: String,
    pub(super) address: String,
    pub(super) reason: String,
}

impl Upgrade {
    /// `None` if no node has reported a level.
    pub(super) fn of(nodes: &[Node], answers: &[&Answer]) -> Option<Upgrade> {
        let releases = || nodes.iter().map(|node| &node.release);
        let feature_level = releases().filter_map(|it| it.feature_level).min()?;
        let supported = releases().filter_map(|it| it.feature_level_supported).max()?;
        let finished = feature_level >= supported;
        // Once the level is in force on one node, the others only have to learn of it.
        let is_agreed = releases().any(|it| it.feature_level == Some(supported));
        let waiting_for = if is_agreed { Vec::new() } else { holdouts(nodes, answers, supported) };
        Some(Upgrade { feature_level, supported, finished, waiting_for })
    }

    /// The text of the alert, if any member holds the level back.
    pub(super) fn alert(&self) -> Option<String> {
        let describe = |it: &Holdout| match it.address.as_str() {
            "" => format!("{} {}", it.name, it.reason),
            address => format!("{} ({address}) {}", it.name, it.reason),
        };
        let holdouts: Vec<String> = self.waiting_for.iter().map(describe).collect();
        (!holdouts.is_empty()).then(|| {
            format!(
                "the upgrade is unfinished: the feature level is {} and cannot rise to {} while {}",
                self.feature_level,
                self.supported,
                holdouts.join(", ")
            )
        })
    }
}

fn holdouts(nodes: &[Node], answers: &[&Answer], wanted: u64) -> Vec<Holdout> {
    let holdout = |node: &Node| {
        let reason = match (node.release.feature_level_supported, &node.release.version) {
            (Some(supported), _) if supported >= wanted => return None,
            (_, Some(version)) => format!("runs release {version}"),
            (_, None) => "has not reported its release".into(),
        };
        let (name, address) = (node.name.clone(), node.address.clone());
        Some(Holdout { node: node.node.clone(), name, address, reason })
    };
    let mut found: Vec<Holdout> = nodes.iter().filter_map(holdout).collect();
    // A leader can also wait for nodes that no status lists, such as its former leader.
    let leaders = answers.iter().filter(|answer| answer.info("role") == Some("master"));
    for row in leaders.flat_map(|answer| answer.report().records("upgrade-waits-for")) {
        let node = row.text("node");
        let is_listed =
            nodes.iter().any(|it| it.node == node) || found.iter().any(|it| it.node == node);
        if !node.is_empty() && !is_listed {
            let (name, address) = (short(&node).to_owned(), row.text("address"));
            found.push(Holdout { node, name, address, reason: row.text("reason") });
        }
    }
    found
}
