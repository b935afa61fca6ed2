//! The policies that apply to all shards of a cluster, and are altered on their own.

use trefoil_cluster::control::Request;
use trefoil_cluster::state::{FAILOVER_TIMEOUTS_MS, NAME_BYTES_MAX};
use trefoil_commands::{CommandError, parse_i64};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall};

use crate::families::control_request;
use crate::families::fields::Fields;

const TIMEOUT: &str = "failover-timeout";
const ZONES: &str = "leader-zones";
pub(super) const NAMES: &[&str] = &[TIMEOUT, ZONES];

/// `leader-zones` without a restriction.
const ANY: &str = "any";
const ZONES_MAX: usize = 16;

pub(super) fn show(node: &Node, fields: &mut Fields) {
    fields.number(TIMEOUT, node.replica.control_plane.timers().timeout_ms);
    let zones = leader_zones(node);
    fields.text(ZONES, if zones.is_empty() { ANY.into() } else { zones.join(",") });
}

fn leader_zones(node: &Node) -> Vec<String> {
    let view = node.replica.control_plane.view();
    view.map(|view| view.state.placement.leader_zones.clone()).unwrap_or_default()
}

/// Alters the policy `name`, which is one of [`NAMES`].
pub(super) fn alter(
    call: &mut NodeCall<'_>,
    name: &str,
    text: &[u8],
) -> Result<Flow, CommandError> {
    let wrong = |reason: String| CommandError::Detailed(format!("ERR {name}: {reason}"));
    if name == TIMEOUT {
        let ms = parse_timeout(text).map_err(wrong)?;
        let is_applied = |node: &Node| node.replica.control_plane.timers().timeout_ms == ms;
        return commit(call, Request::SetFailoverTimeout(ms), is_applied);
    }
    if call.worker.node.topology().is_leaderless() {
        return Err(wrong("a leaderless cluster has no leaders".into()));
    }
    let zones = parse_zones(text).map_err(wrong)?;
    commit(call, Request::SetLeaderZones(zones.clone()), |node| leader_zones(node) == zones)
}

fn parse_timeout(text: &[u8]) -> Result<u64, String> {
    let (least, most) = FAILOVER_TIMEOUTS_MS.into_inner();
    let ms = parse_i64(text).and_then(|ms| u64::try_from(ms).ok());
    ms.filter(|ms| FAILOVER_TIMEOUTS_MS.contains(ms))
        .ok_or_else(|| format!("argument must be milliseconds between {least} and {most}"))
}

fn parse_zones(text: &[u8]) -> Result<Vec<String>, String> {
    if text.eq_ignore_ascii_case(ANY.as_bytes()) {
        return Ok(Vec::new());
    }
    let text = String::from_utf8_lossy(text);
    let zones: Vec<String> =
        text.split(',').take(ZONES_MAX + 1).map(|it| it.trim().into()).collect();
    let is_name = |zone: &String| (1..=NAME_BYTES_MAX).contains(&zone.len());
    (zones.len() <= ZONES_MAX && zones.iter().all(is_name)).then_some(zones).ok_or_else(|| {
        format!("argument must be up to {ZONES_MAX} zones, separated by commas, or {ANY}")
    })
}

/// Replies once the change is committed and this node has applied it.
fn commit(
    call: &mut NodeCall<'_>,
    request: Request,
    is_applied: impl Fn(&Node) -> bool,
) -> Result<Flow, CommandError> {
    if call.session.waiting.is_none() {
        control_request::view(call)?;
    }
    control_request::commit(call, || request, is_applied)
}
