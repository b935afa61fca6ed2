//! Decides whether a request may get users' data at all: keys, values, clients, slow commands and
//! settings. The ACL rules then decide which of it.
//!
//! The HTTP port is often open for probes, and any page in an operator's browser can send requests
//! to it. So these rules hold whatever `protected-mode` is.

use std::net::SocketAddr;

use hyper::header::{HOST, HeaderName, ORIGIN};

use super::access::{Denial, has_literal_host};
use super::message::Request;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const OFF: &str = "This node shows no data over HTTP, because http-data is no.";
const OPEN_LISTENER: &str = "This node shows data only on a loopback listener, and its http \
    address is not one. Use trefoil key, or set http-data yes.";
const PROXIED: &str = "This node shows data through a proxy only with http-data yes.";
const FOREIGN_PAGE: &str = "This node shows data only to its own pages.";
const NAMED_HOST: &str = "This node shows data only if the URL has localhost or an IP address. For \
    a host name, set http-data yes, and log in as a user who has a password.";

/// The values of `http-data`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Exposure {
    Loopback,
    Anywhere,
    Nowhere,
}

/// What a request has shown about its sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    /// A password, which a page that has rebound its domain to this node does not know.
    Password,
    /// Its user has no password, so any credentials pass.
    Nothing,
}

impl Exposure {
    /// `index` is the position of the word in the parameter's list.
    pub(super) fn of_setting(index: u8) -> Exposure {
        match index {
            0 => Exposure::Loopback,
            1 => Exposure::Anywhere,
            _ => Exposure::Nowhere,
        }
    }

    /// `listener` is the bound address. The client's address proves nothing, because a sidecar or
    /// a reverse proxy makes every client look local.
    pub(super) fn check(
        self,
        request: &Request,
        listener: Option<SocketAddr>,
        proof: Proof,
    ) -> Result<(), Denial> {
        let is_loopback = listener.is_some_and(|it| it.ip().to_canonical().is_loopback());
        let reason = match self {
            Exposure::Nowhere => OFF,
            Exposure::Loopback if !is_loopback => OPEN_LISTENER,
            Exposure::Loopback if is_proxied(request) => PROXIED,
            _ if is_cross_origin(request) => FOREIGN_PAGE,
            _ if has_literal_host(request) => return Ok(()),
            Exposure::Anywhere if proof == Proof::Password => return Ok(()),
            _ => NAMED_HOST,
        };
        Err(Denial::DataHidden(reason))
    }
}

fn is_proxied(request: &Request) -> bool {
    let names = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];
    names.into_iter().any(|name| request.head.headers.contains_key(name))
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
    use super::Proof::{Nothing, Password};
    use super::*;

    #[test]
    fn data_needs_the_right_listener_host_and_origin() {
        let (local, open, none) = ("127.0.0.1:1", "0.0.0.0:1", ("accept", "*/*"));
        for (exposure, listener, host, header, proof, expected) in [
            (Loopback, local, "localhost:1", none, Nothing, None),
            (Loopback, local, "[::1]:1", ("origin", "http://[::1]:1"), Nothing, None),
            (Loopback, open, "localhost:1", none, Password, Some(OPEN_LISTENER)),
            (Loopback, local, "db.example:1", none, Password, Some(NAMED_HOST)),
            (Loopback, local, "localhost:1", ("origin", "null"), Password, Some(FOREIGN_PAGE)),
            (
                Loopback,
                local,
                "localhost:1",
                ("sec-fetch-site", "same-site"),
                Password,
                Some(FOREIGN_PAGE),
            ),
            (Loopback, local, "localhost:1", ("x-forwarded-for", "::2"), Nothing, Some(PROXIED)),
            (Anywhere, open, "192.0.2.1:1", none, Nothing, None),
            (Anywhere, open, "db.example:1", none, Password, None),
            (Anywhere, open, "db.example:1", none, Nothing, Some(NAMED_HOST)),
            (
                Anywhere,
                open,
                "localhost:1",
                ("origin", "http://localhost:2"),
                Password,
                Some(FOREIGN_PAGE),
            ),
            (Nowhere, local, "localhost:1", none, Password, Some(OFF)),
        ] {
            let request = hyper::Request::builder().header(HOST, host).header(header.0, header.1);
            let (head, ()) = request.body(()).expect("a valid request").into_parts();
            let peer = local.parse().expect("an address");
            let request = Request { head, peer, local: peer, now_ms: 1 };
            let found = exposure.check(&request, listener.parse().ok(), proof).err();
            assert_eq!(found, expected.map(Denial::DataHidden), "{exposure:?} {host} {header:?}");
        }
    }
}
