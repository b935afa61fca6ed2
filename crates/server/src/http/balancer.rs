//! `/primary` and `/replica`: checks of this node's role, for load balancers.

use std::thread;
use std::time::Duration;

use trefoil_node::node::Node;

use super::message::Request;
use crate::clock::{uptime_ms, wall_ms};

/// How long a follower waits for the leader to confirm that it is current, and how often it looks.
const PROBE_TIMEOUT_MS: u64 = 500;
const PROBE_POLL: Duration = Duration::from_millis(2);

/// Succeeds on a ready node that runs writes itself.
pub(super) fn primary(node: &Node) -> Result<&'static str, String> {
    match node.replica.replication.is_leading() {
        true if node.topology().is_leaderless() => Ok("replica"),
        true => Ok("leader"),
        false => Err("this node is a follower".into()),
    }
}

/// Succeeds on a ready follower or leaderless node whose lag is within the limit.
pub(super) fn replica(node: &Node, max_lag_ms: Option<u64>) -> Result<&'static str, String> {
    let (role, lag_ms) = if !node.replica.replication.is_leading() {
        ("follower", max_lag_ms.and_then(|limit| follower_lag_ms(node, limit)))
    } else if node.topology().is_leaderless() {
        ("replica", node.replica.merging.majority_lag_ms(wall_ms()))
    } else {
        return Err("this node is the leader".into());
    };
    match (lag_ms, max_lag_ms) {
        (Some(lag), Some(limit)) if lag > limit => {
            Err(format!("the lag of {lag} ms exceeds {limit} ms"))
        }
        (None, Some(_)) => Err("the lag is unknown".into()),
        _ => Ok(role),
    }
}

/// The query of `/replica`.
pub(super) fn max_lag_ms(request: &Request) -> Result<Option<u64>, &'static str> {
    let mut limit = None;
    for (name, value) in request.query() {
        if name != "max-lag-ms" {
            return Err("unknown parameter; only max-lag-ms is accepted\n");
        }
        limit = Some(value.parse().map_err(|_| "max-lag-ms must be a whole number\n")?);
    }
    Ok(limit)
}

/// The age of the follower's data when the check began. Like a bounded read, it asks the leader if
/// the last confirmation is too old, so it does not depend on the leader's clock.
fn follower_lag_ms(node: &Node, limit_ms: u64) -> Option<u64> {
    let begun_ms = uptime_ms();
    loop {
        let fresh_at_ms = Some(node.replica.replication.fresh_at_ms()).filter(|at| *at > 0);
        let lag_ms = fresh_at_ms.map(|at| begun_ms.saturating_sub(at));
        let waited_ms = uptime_ms() - begun_ms;
        if waited_ms >= PROBE_TIMEOUT_MS || lag_ms.is_some_and(|lag_ms| lag_ms <= limit_ms) {
            return lag_ms;
        }
        let probes = &node.replica.sessions.probes;
        if probes.request(probes.draw()) {
            node.post.wake_peers();
        }
        // The pause doubles, so that a slow leader gets only a few probes.
        thread::sleep(PROBE_POLL.max(Duration::from_millis(waited_ms.min(100))));
    }
}
