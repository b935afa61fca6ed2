//! The promises of docs/clocks.md: a wrong system clock raises an alert, and does not move a
//! checked time unless all clocks share its error.
//!
//! A checked time must stay within 2 s of the true time, or of a step that all clocks have made.
//! The cluster must heal without ACCEPT-CLOCK. Scripts cover that command, pacing, and expiry on an
//! unchecked node.

use std::collections::BTreeMap;

use trefoil_clock::ClockState;
use trefoil_node::node::Node;

use super::Checker;
use crate::world::{Host, World};

/// The sum of the allowed skew, the error of a measurement, and the drift while a clock is ignored.
const TOLERANCE_MS: u64 = 2_000;
/// Drift moves a time by less than this in one step.
const MOVE_MS_MIN: u64 = 10;

/// What the checker knows about the nodes' times.
#[derive(Default)]
pub(crate) struct Times {
    /// The error that all system clocks have had together, or 0.
    pub(crate) shared_error_ms: i64,
    /// Each node's error after the last step of its timekeeper.
    errors_ms: BTreeMap<Host, i64>,
}

impl Times {
    /// Whether the nodes run the timekeeper.
    pub(super) fn are_kept(&self) -> bool {
        !self.errors_ms.is_empty()
    }
}

impl Checker {
    /// Checks a node after a step of its timekeeper.
    pub(super) fn check_time(&mut self, world: &World, host: Host, node: &Node) {
        let Some(keeper) = node.replica.clock.get() else { return };
        let (clock, status) = (world.machines[host].clock, keeper.status());
        let error_ms = clock.error_ms(world.now);
        let before_ms = self.times.errors_ms.insert(host, error_ms);
        if before_ms.is_some_and(|before_ms| before_ms.abs_diff(error_ms) >= MOVE_MS_MIN) {
            self.promises.clock_stepped_at = Some(world.now);
        }
        let is_near = |other_ms: i64| error_ms.abs_diff(other_ms) <= TOLERANCE_MS;
        if !is_near(clock.offset_ms) && status.state == ClockState::Ok {
            return self.fail("time", format!("n{host} ignores its system clock without an alert"));
        }
        if status.stamps_ahead_ms > 0 && status.paced_until_ms > clock.wall_ms(world.now) {
            self.coverage.note("times: timestamps paced");
        }
        let outcome = match is_near(0) {
            true if is_near(clock.offset_ms) => "times: right",
            true => "times: right despite the system clock",
            false if !keeper.is_checked() => "times: wrong, but unchecked",
            false if is_near(self.times.shared_error_ms) => "times: following all system clocks",
            // A node without peers trusts its system clock, and passes that time on.
            false if !self.promises.is_managed || self.promises.is_forced => {
                "times: excused, a node may have been alone"
            }
            false => {
                return self.fail("time", format!("n{host} is off by {error_ms} ms: {status:?}"));
            }
        };
        self.coverage.note(outcome);
    }
}
