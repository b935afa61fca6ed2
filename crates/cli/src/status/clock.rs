//! A node's clock, and the alert about it.

use super::alerts::{Found, Health, Kind};
use crate::record::Record;
use crate::units::span;

/// The reply of REPLICATION CLOCK. Empty for a node that does not send one.
#[derive(Clone, Default, Debug)]
pub(super) struct Clock {
    state: String,
    problem: String,
    advice: String,
    stamps_ahead_ms: u64,
}

impl Clock {
    /// `report` is the node's REPLICATION STATUS.
    pub(super) fn of(report: Record<'_>) -> Clock {
        let Some(clock) = report.get("clock").map(Record::new) else { return Clock::default() };
        Clock {
            state: clock.text("state"),
            problem: clock.text("problem"),
            advice: clock.text("advice"),
            stamps_ahead_ms: clock.number("stamps-ahead-ms").unwrap_or(0),
        }
    }

    pub(super) fn refuses_writes(&self) -> bool {
        self.state == "stamps-ahead"
    }

    pub(super) fn alert(&self, node: &str, leads: bool, found: &mut Found) {
        if self.problem.is_empty() {
            if leads && self.stamps_ahead_ms > 0 {
                let lead = span(self.stamps_ahead_ms);
                let text = format!("node {node}: timestamps are {lead} ahead after a fast clock");
                let advice = "they catch up by themselves; until then, avoid restoring by --time";
                found.add(Kind::Clock, Health::Healthy, text, advice);
            }
            return;
        }
        let health = match self.state.as_str() {
            // A follower neither stamps nor expires, and is unchecked for a moment when it attaches.
            "unchecked" if !leads => Health::Healthy,
            _ if leads && self.refuses_writes() => Health::Down,
            _ => Health::Degraded,
        };
        found.add(Kind::Clock, health, format!("node {node}: {}", self.problem), &self.advice);
    }
}
