//! `/api/top`: what uses the cluster's memory and time.

use hyper::StatusCode;
use trefoil_status::top::{Activity, Memory, Request as NodeRequest, Top, parse_prefix};

use super::{Cluster, Failure, parameters};
use crate::http::message::{Request, Response, json};

/// A round takes up to a second, and the page waits for 20.
const ROUNDS_MAX: usize = 12;

pub(in crate::http) fn top(request: &Request, cluster: &Cluster<'_>) -> Result<Response, Failure> {
    let [prefix] = parameters(request, ["prefix"])?;
    let prefix = parse_prefix(&prefix.unwrap_or_default()).map_err(Failure::BadRequest)?;
    let mut ask = |requests: &[NodeRequest<'_>]| cluster.ask_each(requests);
    let activity = Activity::collect(cluster.status, &prefix, &mut ask);
    let memory = Memory::collect(cluster.status, &prefix, ROUNDS_MAX, &mut ask);
    Ok(json(StatusCode::OK, &Top::new(&prefix, &memory, &activity).map_err(Failure::Node)?))
}
