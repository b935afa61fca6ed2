//! Decides whether a request may get users' data at all: keys, values, clients, slow commands and
//! settings. The ACL rules then decide which of it.
//!
//! The HTTP port is often open for probes, and any page in an operator's browser can send requests
//! to it. So these rules hold whatever `protected-mode` is.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use hyper::header::{AUTHORIZATION, HOST, HeaderName, ORIGIN};
use trefoil_node::acl::Account;
use trefoil_node::node::Node;

use super::access::Denial;
use super::message::Request;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const TOKEN: HeaderName = HeaderName::from_static("trefoil-token");

const OFF: &str = "This node shows no data over HTTP, because http-data is no.";
const OPEN_LISTENER: &str = "This node shows data only on a loopback listener, and its http \
    address is not one. Use trefoil key, or set http-data yes.";
const FOREIGN_PAGE: &str = "This node shows data only to its own pages.";

/// Checks a request that has logged in as `account`.
pub(super) fn check(node: &Node, request: &Request, account: &Account) -> Result<(), Denial> {
    let settings = &node.replica.settings;
    let exposure = Exposure::of_setting(settings.process.http_data.load(Relaxed));
    exposure.check(request, node.http.get().copied()).map_err(Denial::DataHidden)?;
    // Only a secret proves anything. A reverse proxy or a sidecar makes every visitor look local,
    // and so does a page that has rebound its domain to this node.
    let has_password = request.head.headers.contains_key(AUTHORIZATION)
        && account.effective(settings).passwords.is_some();
    if has_password || node.is_console_token(request.header(TOKEN)) {
        return Ok(());
    }
    let tls = settings.is_tls_only();
    let port = if tls { &settings.tls_port } else { &settings.port }.load(Relaxed);
    Err(Denial::NoToken { port, tls })
}

/// The values of `http-data`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Exposure {
    Loopback,
    Anywhere,
    Nowhere,
}

impl Exposure {
    /// `index` is the position of the word in the parameter's list.
    fn of_setting(index: u8) -> Exposure {
        match index {
            0 => Exposure::Loopback,
            1 => Exposure::Anywhere,
            _ => Exposure::Nowhere,
        }
    }

    /// `listener` is the bound address.
    fn check(self, request: &Request, listener: Option<SocketAddr>) -> Result<(), &'static str> {
        let is_loopback = listener.is_some_and(|it| it.ip().to_canonical().is_loopback());
        match self {
            Exposure::Nowhere => Err(OFF),
            Exposure::Loopback if !is_loopback => Err(OPEN_LISTENER),
            _ if is_cross_origin(request) => Err(FOREIGN_PAGE),
            _ => Ok(()),
        }
    }
}

/// Whether a browser says that a page of another origin has sent the request. Without CORS headers
/// that page could not read the answer, but it could time it.
fn is_cross_origin(request: &Request) -> bool {
    let origin = request.header(ORIGIN).split_once("://").map(|(_, authority)| authority);
    let is_own = origin.is_some_and(|it| it.eq_ignore_ascii_case(request.header(HOST)));
    !matches!(request.header(FETCH_SITE), "" | "none" | "same-origin")
        || (request.head.headers.contains_key(ORIGIN) && !is_own)
}

#[cfg(test)]
mod tests {
    use super::Exposure::{Anywhere, Loopback, Nowhere};
    use super::*;

    #[test]
    fn data_needs_the_right_listener_and_origin() {
        let (local, open, none) = ("127.0.0.1:1", "0.0.0.0:1", ("accept", "*/*"));
        for (exposure, listener, header, expected) in [
            (Loopback, local, none, None),
            (Loopback, local, ("origin", "http://localhost:1"), None),
            (Loopback, open, none, Some(OPEN_LISTENER)),
            (Loopback, local, ("origin", "null"), Some(FOREIGN_PAGE)),
            (Loopback, local, ("sec-fetch-site", "same-site"), Some(FOREIGN_PAGE)),
            (Anywhere, open, none, None),
            (Anywhere, open, ("origin", "http://localhost:2"), Some(FOREIGN_PAGE)),
            (Nowhere, local, none, Some(OFF)),
        ] {
            let request = hyper::Request::builder().header(HOST, "localhost:1");
            let request = request.header(header.0, header.1).body(());
            let (head, ()) = request.expect("a valid request").into_parts();
            let peer = local.parse().expect("an address");
            let request = Request { head, peer, local: peer, is_tls: false, now_ms: 1 };
            let found = exposure.check(&request, listener.parse().ok()).err();
            assert_eq!(found, expected, "{exposure:?} {header:?}");
        }
    }
}
