//! A node's memory use, from which a move of data is predicted to fit or not.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The size of a node's data and its limit, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Memory {
    /// The memory that its keys and values use.
    pub data: u64,
    /// Its `maxmemory`. `None` if it has no limit, or may evict any key.
    pub limit: Option<u64>,
}

/// A node that would exceed its limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shortfall {
    name: String,
    has: u64,
    needs: u64,
    limit: u64,
}

impl Shortfall {
    const START: &str = "the data would not fit: ";

    /// Whether `reason`, for which a node has refused a request, is a shortfall.
    #[must_use]
    pub fn is_described_by(reason: &str) -> bool {
        reason.starts_with(Shortfall::START)
    }

    /// The shortfall of an empty node, in its own words.
    pub(crate) fn of_joiner(needs: u64, limit: u64) -> Shortfall {
        Shortfall { name: "this node".into(), has: 0, needs, limit }
    }
}

impl Memory {
    /// The shortfall of the node `name`, if it grows to `needs` bytes and that is too much.
    #[must_use]
    pub fn shortfall(self, name: impl fmt::Display, needs: u64) -> Option<Shortfall> {
        let limit = self.limit.filter(|limit| needs > self.data.max(*limit))?;
        Some(Shortfall { name: name.to_string(), has: self.data, needs, limit })
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [has, needs, limit] =
            [self.has, self.needs, self.limit].map(|bytes| bytes as f64 / f64::from(1 << 20));
        write!(
            f,
            "{}{} would grow from {has:.1}mb to about {needs:.1}mb, and its maxmemory is \
             {limit:.1}mb; raise maxmemory, add nodes or delete keys first",
            Shortfall::START,
            self.name
        )
    }
}
