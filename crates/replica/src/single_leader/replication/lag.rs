//! Replication lag alerts.
//!
//! Each kind of lag raises an alert above its limit and clears it at half the limit.

use trefoil_clock::{NodeId, SortedSet};
use trefoil_config::settings::LagLimits;

use super::follower::FollowerRow;

/// The unit in which lag is measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LagKind {
    /// Records.
    Records,
    /// Bytes of log.
    Bytes,
    /// Milliseconds.
    Millis,
}

impl LagKind {
    const ALL: [LagKind; 3] = [LagKind::Records, LagKind::Bytes, LagKind::Millis];

    /// The unit's name, as used in the parameters.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            LagKind::Records => "records",
            LagKind::Bytes => "bytes",
            LagKind::Millis => "ms",
        }
    }

    fn limit(self, limits: &LagLimits) -> u64 {
        match self {
            LagKind::Records => limits.records,
            LagKind::Bytes => limits.bytes,
            LagKind::Millis => limits.millis,
        }
    }

    /// The follower's lag in this unit, or `None` if nothing is known. Its data is at least as old
    /// as its last message.
    fn lag(self, row: &FollowerRow) -> Option<u64> {
        match self {
            LagKind::Records => row.backlog().map(|(records, _)| records),
            LagKind::Bytes => row.backlog().map(|(_, bytes)| bytes),
            LagKind::Millis => Some(row.lag_ms.unwrap_or(row.silent_ms)),
        }
    }
}

/// The start or end of a lag alert.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LagEvent {
    /// The lagging follower.
    pub follower: NodeId,
    /// The unit of `lag` and `limit`.
    pub kind: LagKind,
    /// Whether the alert was raised or cleared.
    pub change: LagChange,
    /// The lag: 0 if the follower is gone, `u64::MAX` if unknown.
    pub lag: u64,
    /// The limit in force.
    pub limit: u64,
}

/// Whether an alert was raised or cleared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LagChange {
    /// The lag now exceeds the limit.
    Raised,
    /// The lag is at most half the limit, or the limit or the follower is gone.
    Over,
}

impl LagEvent {
    /// Formats the event as a Pub/Sub message.
    #[must_use]
    pub fn message(&self) -> String {
        let LagEvent { follower, kind, lag, limit, .. } = self;
        let change = match self.change {
            LagChange::Raised => "raised",
            LagChange::Over => "over",
        };
        let lag = if *lag == u64::MAX { "unknown".to_string() } else { lag.to_string() };
        format!("{change} follower={follower} kind={} lag={lag} limit={limit}", kind.name())
    }
}

/// The channel on which alerts are published.
pub const LAG_CHANNEL: &str = "__trefoil__:lag";

/// The alerts that are currently raised. Owned by the peer thread.
#[derive(Default)]
pub struct LagMonitor {
    raised: SortedSet<(NodeId, LagKind)>,
}

impl LagMonitor {
    /// Marks lagging followers in `rows`, and returns the alerts raised or cleared.
    pub fn look(&mut self, rows: &mut [FollowerRow], limits: &LagLimits) -> Vec<LagEvent> {
        let mut events = Vec::new();
        for row in &mut *rows {
            row.is_lagging = false;
            for kind in LagKind::ALL {
                let (lag, limit, key) = (kind.lag(row), kind.limit(limits), (row.node, kind));
                let was = self.raised.contains(&key);
                let is = limit != 0 && lag.map_or(was, |lag| lag > limit || was && lag > limit / 2);
                row.is_lagging |= is;
                if is == was {
                    continue;
                }
                let change = if is { LagChange::Raised } else { LagChange::Over };
                let _changed = if is { self.raised.insert(key) } else { self.raised.remove(&key) };
                let lag = lag.unwrap_or(u64::MAX);
                events.push(LagEvent { follower: row.node, kind, change, lag, limit });
            }
        }
        self.raised.retain(|&(follower, kind)| {
            let is_there = rows.iter().any(|row| row.node == follower);
            if !is_there {
                let (change, limit) = (LagChange::Over, kind.limit(limits));
                events.push(LagEvent { follower, kind, change, lag: 0, limit });
            }
            is_there
        });
        events
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::single_leader::replication::testing::row;

    const LIMITS: LagLimits = LagLimits { records: 100, bytes: 0, millis: 1_000 };

    fn lag(records: u64) -> [FollowerRow; 1] {
        [FollowerRow { lag_records: records, lag_bytes: 1 << 40, ..row(7) }]
    }

    #[test]
    fn an_alert_begins_above_the_limit_and_ends_at_half_of_it() {
        let mut watch = LagMonitor::default();
        let mut changes = Vec::new();
        for records in [100, 101, 99, 51, 50, 100, 101] {
            let mut rows = lag(records);
            let events = watch.look(&mut rows, &LIMITS);
            changes.push((events.first().map(|event| event.change), rows[0].is_lagging));
        }
        let (raised, over) = (Some(LagChange::Raised), Some(LagChange::Over));
        let expected = [
            (None, false),
            (raised, true),
            (None, true),
            (None, true),
            (over, false),
            (None, false),
            (raised, true),
        ];
        assert_eq!(changes, expected);
    }

    #[test]
    fn each_kind_of_lag_has_its_own_alert() {
        let mut watch = LagMonitor::default();
        let mut rows = [FollowerRow { lag_ms: None, silent_ms: 2_000, lag_records: 200, ..row(7) }];
        let events = watch.look(&mut rows, &LIMITS);
        assert_eq!(
            events.iter().map(|e| e.kind).collect::<Vec<_>>(),
            [LagKind::Records, LagKind::Millis]
        );
        rows[0].lag_records = 0;
        let events = watch.look(&mut rows, &LIMITS);
        assert_eq!(events.iter().map(|e| e.kind).collect::<Vec<_>>(), [LagKind::Records]);
        assert!(rows[0].is_lagging);
        assert_eq!(watch.look(&mut rows, &LagLimits::default()).len(), 1);
        assert!(!rows[0].is_lagging);
    }

    #[test]
    fn a_follower_that_is_forgotten_ends_its_alert() {
        let mut watch = LagMonitor::default();
        watch.look(&mut lag(200), &LIMITS);
        let events = watch.look(&mut [], &LIMITS);
        assert_eq!((events.len(), events[0].change), (1, LagChange::Over));
        assert_eq!(watch.look(&mut [], &LIMITS), []);
    }
}
