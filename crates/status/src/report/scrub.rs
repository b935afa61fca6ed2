//! The state of a node's scrub, sampled locally or decoded from a reply.

use serde::{Deserialize, Serialize};
use trefoil_replica::Replica;
use trefoil_replica::repair::scrub::state::Check;
use trefoil_wire::resp::client::Value;

use crate::decode::decode;
use crate::text::span;

/// REPLICATION SCRUB STATUS.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Scrub {
    pub checks: Vec<ScrubCheck>,
}

/// One check on one node. `CheckStatus` in `trefoil_replica` describes most fields.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ScrubCheck {
    pub check: String,
    /// `faulty`, `unverified`, `verified`, or `pending` before the first pass has ended.
    pub state: String,
    #[serde(skip_serializing)]
    pub applies: bool,
    #[serde(skip_serializing)]
    pub answered: u64,
    #[serde(skip_serializing)]
    pub activity: u64,
    pub position: u64,
    pub total: u64,
    pub verified_at_ms: Option<u64>,
    /// By the node's own clock.
    pub verified_age_ms: Option<u64>,
    pub unverified: Option<String>,
    pub faults: Vec<String>,
    pub found: u64,
    pub repaired: u64,
}

impl Scrub {
    /// Decodes a reply.
    #[must_use]
    pub fn decode(reply: &Value) -> Scrub {
        decode(reply)
    }

    /// Samples a node. It can be called on any thread.
    #[must_use]
    pub fn of(replica: &Replica, now_ms: u64) -> Scrub {
        Scrub { checks: Check::ALL.map(|check| ScrubCheck::of(replica, check, now_ms)).into() }
    }

    /// The checks that are worth showing.
    pub fn active(&self) -> impl Iterator<Item = &ScrubCheck> {
        self.checks.iter().filter(|it| it.is_active())
    }
}

impl ScrubCheck {
    fn of(replica: &Replica, check: Check, now_ms: u64) -> ScrubCheck {
        let status = replica.scrub.get(check);
        let verified_at_ms = Some(status.verified_ms).filter(|&ms| ms > 0);
        let state = match verified_at_ms {
            _ if !status.faults.is_empty() => "faulty",
            _ if status.unverified.is_some() => "unverified",
            Some(_) => "verified",
            None => "pending",
        };
        ScrubCheck {
            check: check.name().into(),
            state: state.into(),
            applies: status.applies,
            answered: status.answered,
            position: status.position,
            activity: status.activity,
            total: status.total,
            verified_at_ms,
            verified_age_ms: verified_at_ms.map(|at_ms| now_ms.saturating_sub(at_ms)),
            unverified: status.unverified,
            faults: status.faults.into_values().collect(),
            found: status.found,
            repaired: status.repaired,
        }
    }

    /// Whether the node runs this check in its current role, or the check has left a fault.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.applies || !self.faults.is_empty()
    }

    /// The part of the current pass that is done, from 0 to 100.
    #[must_use]
    pub fn percent(&self) -> u64 {
        self.position.saturating_mul(100).checked_div(self.total).unwrap_or(0).min(100)
    }

    /// A few words for `trefoil status`.
    #[must_use]
    pub fn summary(&self) -> String {
        let mut text = match (self.state.as_str(), self.verified_age_ms.map(span)) {
            ("verified", Some(age)) => format!("verified {age} ago"),
            (state, Some(age)) => format!("{state}, last complete pass {age} ago"),
            (state, None) => state.to_owned(),
        };
        let percent = self.percent();
        text.extend((1..100).contains(&percent).then(|| format!(", now at {percent} %")));
        text
    }
}
