//! The web console's address and access token.
//!
//! A request without a password shows nothing about its sender, because a reverse proxy makes every
//! visitor look local. The token shows that the sender has reached the client port or the node's
//! terminal. It grants nothing: the request still runs as a user, whom any client could log in as.
//!
//! Invariant: the token lasts as long as the process, and is in no log, report, metric or file.

use std::net::{IpAddr, SocketAddr};

use trefoil_wire::address::join;

use super::Node;
use crate::acl::{hex, is_same, random_bytes};

impl Node {
    /// Records the address of the HTTP listener, and creates the access token.
    pub fn set_http_address(&self, address: SocketAddr) {
        let token = || String::from_utf8_lossy(&hex(&random_bytes::<16>())).into_owned();
        self.console_token.get_or_init(token);
        self.http.get_or_init(|| address);
    }

    /// Whether this is the console's access token.
    #[must_use]
    pub fn is_console_token(&self, offered: &str) -> bool {
        self.console_token.get().is_some_and(|it| is_same(it.as_bytes(), offered.as_bytes()))
    }

    /// The console's URL for a client that has reached this node at `local` under the name `host`.
    /// The token is in the fragment, which a browser does not send. `None` without a console.
    #[must_use]
    pub fn console_url(&self, local: IpAddr, host: &str) -> Option<String> {
        let bound = self.http.get().filter(|_| !self.topology().is_proxy())?;
        let address = match bound.ip().is_unspecified() || bound.ip() == local.to_canonical() {
            true => join(host, bound.port()),
            false => bound.to_string(),
        };
        let scheme = if self.replica.settings.is_tls_only() { "https" } else { "http" };
        Some(format!("{scheme}://{address}/#token={}", self.console_token.get()?))
    }
}
