//! `KEYSPACE ALTER default failover-timeout`, which applies to all shards of a cluster.

use trefoil_clock::FeatureLevel;
use trefoil_cluster::control::Request;
use trefoil_cluster::state::FAILOVER_TIMEOUTS_MS;
use trefoil_commands::{CommandError, parse_i64};
use trefoil_node::session::Asked;
use trefoil_node::worker::{Flow, NodeCall};

use crate::families::asked;

pub(super) const NAME: &str = "failover-timeout";

/// Replies once the change is committed and this node has applied it.
pub(super) fn alter(call: &mut NodeCall<'_>, text: &[u8]) -> Result<Flow, CommandError> {
    let ms = parse_i64(text).and_then(|ms| u64::try_from(ms).ok());
    let Some(ms) = ms.filter(|ms| FAILOVER_TIMEOUTS_MS.contains(ms)) else {
        let (least, most) = FAILOVER_TIMEOUTS_MS.into_inner();
        let text = format!("ERR {NAME}: argument must be milliseconds between {least} and {most}");
        return Err(CommandError::Detailed(text));
    };
    let waiting = call.session.waiting.as_ref().map(|it| (it.asked, it.until_ms));
    if waiting.is_none() {
        asked::view(call)?;
        let level = call.worker.node.feature_level.check(FeatureLevel::V0_3, NAME);
        level.map_err(CommandError::Detailed)?;
    }
    if waiting.is_none_or(|(asked, _)| asked != Asked::Nothing) {
        if asked::ask(call, || Request::SetFailoverTimeout(ms))?.is_none() {
            return Ok(Flow::Retry);
        }
        asked::keep_waiting(call, waiting.map(|(_, until_ms)| until_ms));
    }
    Ok(asked::finish_when(call, |node| node.control_plane.timers().timeout_ms == ms))
}
