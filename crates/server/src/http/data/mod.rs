//! The routes that show users' data, such as `/api/node`, `/api/keys` and `/api/top`.
//!
//! Invariant: nothing here reads a node's state. Every route sends commands as the request's user,
//! so each node applies its ACL rules as it does on its client port.

mod cluster;
mod conflicts;
mod keys;
mod node;
mod top;

use hyper::StatusCode;
use hyper::header::{HeaderName, RETRY_AFTER};
use tokio::sync::Semaphore;
use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_wire::refusal::Code;

use super::message::{Request, Response, json_error, with_header};
use crate::status::Collector;
use cluster::Cluster;
pub(super) use conflicts::conflicts;
pub(super) use keys::{key, keys};
pub(super) use node::node;
pub(super) use top::top;

/// Further requests are refused while this many are being answered.
const REQUESTS_MAX: usize = 4;
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

pub(super) type Route = fn(&Request, &Cluster<'_>) -> Result<Response, Failure>;

/// Why a route has no answer.
pub(super) enum Failure {
    BadRequest(String),
    NotFound(String),
    /// The error of a node, or the reason why none has answered.
    Node(String),
}

/// Limits how many requests for data run at once.
pub(super) struct DataRoutes(Semaphore);

impl Default for DataRoutes {
    fn default() -> DataRoutes {
        DataRoutes(Semaphore::new(REQUESTS_MAX))
    }
}

impl DataRoutes {
    /// Answers a request that may get data. Blocks.
    pub(super) fn answer(
        &self,
        request: &Request,
        (collector, node): (&Collector, &Node),
        login: Login,
        route: Route,
    ) -> Response {
        let Ok(_permit) = self.0.try_acquire() else {
            let message = format!("{REQUESTS_MAX} requests for data are running. Try again.");
            let refusal = json_error(StatusCode::TOO_MANY_REQUESTS, &message);
            return with_header(refusal, RETRY_AFTER, "1");
        };
        let (status, peers) = collector.status_and_peers(node, login.reader());
        let cluster = Cluster { own: node, status: &status, peers: &peers, login };
        let response = route(request, &cluster).unwrap_or_else(|failure| match failure {
            Failure::BadRequest(why) => json_error(StatusCode::BAD_REQUEST, &why),
            Failure::NotFound(why) => json_error(StatusCode::NOT_FOUND, &why),
            Failure::Node(why) if Code::NoPerm.begins(&why) => {
                json_error(StatusCode::FORBIDDEN, &why)
            }
            Failure::Node(why) => json_error(StatusCode::SERVICE_UNAVAILABLE, &why),
        });
        with_header(response, RESOURCE_POLICY, "same-origin")
    }
}

/// The values of the query parameters with these names. Any other parameter is an error.
fn parameters<const N: usize>(
    request: &Request,
    names: [&str; N],
) -> Result<[Option<String>; N], Failure> {
    let mut values = [const { None }; N];
    for (name, value) in request.query() {
        let Some(at) = names.iter().position(|known| *known == name) else {
            let expected = names.join(", ");
            return Err(Failure::BadRequest(format!("Unknown parameter; expected {expected}.")));
        };
        values[at] = Some(value.into_owned());
    }
    Ok(values)
}
