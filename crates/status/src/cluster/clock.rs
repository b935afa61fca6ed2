//! The alert about a node's clock.

use super::alerts::{Found, Health, Kind};
use super::incidents::Part;
use crate::report::Clock;
use crate::text::span;

impl Clock {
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
            // A follower neither stamps nor expires, and is unchecked for a moment when it
            // attaches.
            "unchecked" if !leads => Health::Healthy,
            _ if leads && self.refuses_writes() => Health::Down,
            _ => Health::Degraded,
        };
        found.about(Vec::new()).add(
            Kind::Clock,
            health,
            format!("node {node}: {}", self.problem),
            &self.advice,
        );
        if self.state == "unchecked" {
            found.counts_as(Part::Symptom);
        }
    }
}
