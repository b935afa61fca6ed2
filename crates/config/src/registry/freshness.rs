//! Parameters for read consistency, forwarding and reply timeouts.

use super::{COUNT, Parameter, parameter};
use crate::place::Place;
use crate::settings::{FollowerWrites, FreshnessSettings};
use crate::shape::Shape;

/// The parameters, in the order in which they are listed everywhere.
pub(super) const FRESHNESS: &[Parameter] = &[
    parameter(
        "ack-timeout",
        COUNT,
        Place::Number(|s| &s.freshness.ack_timeout_ms),
        "5000",
        "Milliseconds that a reply waits for the write-ahead log and for replica acknowledgements. \
         The client then gets -UNKNOWN, because the write may still take effect. Once the log has \
         stalled for this long, writes that have not run get -MASTERDOWN. 0 waits forever.",
    ),
    parameter(
        "follower-writes",
        Shape::Word(FollowerWrites::NAMES),
        Place::Word(|s| &s.freshness.follower_writes),
        "forward",
        "Whether a follower forwards writes to the leader, refuses them, or redirects the \
         client with -MOVED. With `moved`, a leaderless node redirects for the partitions that it \
         lacks.",
    ),
    parameter(
        "forward-timeout",
        COUNT,
        Place::Number(|s| &s.freshness.forward_timeout_ms),
        "10000",
        "Milliseconds to wait for the reply to a forwarded command; 0 waits forever. A silent \
         forwarding link is replaced after half of this time.",
    ),
    parameter(
        "leader-wait",
        COUNT,
        Place::Number(|s| &s.freshness.leader_wait_ms),
        "5000",
        "Milliseconds that a command waits for a leader to be elected before it is refused; 0 \
         refuses at once. Applies to clusters formed with `join`.",
    ),
    parameter(
        "default-consistency",
        Shape::Word(FreshnessSettings::CONSISTENCIES),
        Place::Word(|s| &s.freshness.default_consistency),
        "auto",
        "Read consistency for connections that have not sent CONSISTENCY. `auto` is linearizable \
         in a cluster formed with `join`. It is `session` where the client has asked for a copy: \
         on a read replica, after READONLY, with `read-from replica`, and under REPLICAOF.",
    ),
    parameter(
        "default-bound",
        COUNT,
        Place::Number(|s| &s.freshness.default_bound_ms),
        "1000",
        "Maximum staleness in milliseconds for `default-consistency bounded`.",
    ),
    parameter(
        "session-wait",
        COUNT,
        Place::Number(|s| &s.freshness.session_wait_ms),
        "100",
        "Milliseconds that a follower waits to catch up, beyond one round trip to the leader, \
         before it forwards a read.",
    ),
    parameter(
        "region-wait",
        COUNT,
        Place::Number(|s| &s.freshness.region_wait_ms),
        "2000",
        "Milliseconds that SESSION RESUME waits for the session's writes to arrive from \
         another region.",
    ),
    parameter(
        "session-scope",
        Shape::Word(FreshnessSettings::SCOPES),
        Place::Word(|s| &s.freshness.session_scope),
        "host",
        "Whether unnamed connections from one host share a session, which gives connection \
         pools read-your-writes, or each connection has its own.",
    ),
    parameter(
        "tracking-table-max-keys",
        COUNT,
        Place::Number(|s| &s.freshness.tracking_keys_max),
        "1000000",
        "Maximum number of keys tracked for client-side caching. Beyond it, random keys are \
         invalidated. 0 means no limit.",
    ),
];
