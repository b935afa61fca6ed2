//! A node's memory and disk, against their limits.

use serde::{Deserialize, Serialize};

/// The resources that a node can run out of.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Capacity {
    /// The limit is `maxmemory`, or else that of the cgroup.
    pub memory: Option<Usage>,
    /// The file system of the data directory. A node without persistence has none.
    pub disk: Option<Usage>,
}

/// The use of one resource, in bytes.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Usage {
    pub used: u64,
    pub limit: Option<u64>,
    /// The time until the limit is reached, if usage is growing steadily.
    pub left_ms: Option<u64>,
    /// The node evicts keys at the limit, so reaching it is no problem.
    pub evicts: bool,
}
