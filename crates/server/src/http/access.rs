//! Decides who may read the JSON routes, by the rules of the client port.
//!
//! Every request carries its credentials (HTTP Basic), so there are no sessions to steal or revoke.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::http::uri::Authority;
use trefoil_node::acl::Account;
use trefoil_node::auth::{authenticate_request, may_run};
use trefoil_node::node::Node;
use trefoil_node::session::Login;

use super::message::{Request, Response, json_error, with_header};

/// A client that fails this often within [`WINDOW`] is refused for the rest of it.
const FAILURES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// The most clients whose failures are remembered.
const CLIENTS_MAX: usize = 4_096;
const CREDENTIALS_BYTES_MAX: usize = 4_096;
/// The console sets this header.
const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");

/// Why a request is not answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Denial {
    Protected,
    NoLogin,
    WrongLogin,
    /// Clients need certificates, and the user is `nopass`.
    NoPassword,
    TooManyFailures,
    /// The user may not run this command.
    NoPermission(&'static str),
    /// A rule of [`super::exposure`] hides the data, for this reason.
    DataHidden(&'static str),
    /// Data needs a password or the access token, which this client port gives out.
    NoToken {
        port: u64,
        tls: bool,
    },
}

impl Denial {
    pub(super) fn response(self, request: &Request) -> Response {
        // For a scheme that it knows, a browser would put its own dialog over the console's form.
        let scheme = match request.head.headers.contains_key(REQUESTED_WITH) {
            true => r#"Form realm="Trefoil""#,
            false => r#"Basic realm="Trefoil", charset="UTF-8""#,
        };
        let challenge = |message| {
            with_header(json_error(StatusCode::UNAUTHORIZED, message), WWW_AUTHENTICATE, scheme)
        };
        match self {
            Denial::Protected => json_error(
                StatusCode::FORBIDDEN,
                "This node is in protected mode and has no password, so it answers only clients on \
                 its own host that use localhost or an IP address. Set requirepass, or on a trusted \
                 network set protected-mode no.",
            ),
            Denial::NoLogin => challenge("Log in with a user name and password."),
            Denial::WrongLogin => {
                challenge("Wrong user name or password, or the user is disabled.")
            }
            Denial::NoPassword => challenge(
                "This node requires client certificates. Over HTTP, log in as a user who has a password.",
            ),
            Denial::TooManyFailures => {
                let message = "Too many failed logins from this address. Try again in a minute.";
                with_header(json_error(StatusCode::TOO_MANY_REQUESTS, message), RETRY_AFTER, "60")
            }
            Denial::DataHidden(reason) => json_error(StatusCode::FORBIDDEN, reason),
            Denial::NoToken { port, tls } => {
                // The setting is 0 if the node has chosen its port.
                let port = if port == 0 { "PORT".into() } else { port.to_string() };
                let tls = if tls { " --tls" } else { "" };
                let message = format!(
                    "Without a password, data needs this node's access token, which changes at each \
                     restart. On the node's host, run `trefoil console --port {port}{tls}`, and open \
                     the address that it prints."
                );
                json_error(StatusCode::FORBIDDEN, &message)
            }
            Denial::NoPermission(command) => {
                let message = format!("This user lacks the ACL permission +{command}.");
                json_error(StatusCode::FORBIDDEN, &message)
            }
        }
    }
}

/// Checks requests, and limits the rate of failed logins.
#[derive(Default)]
pub(super) struct Access {
    failures: Mutex<Failures>,
}

impl Access {
    /// Admits a request whose user may run `command`. Without credentials that is the default user.
    pub(super) fn check(
        &self,
        node: &Node,
        request: &Request,
        command: &'static str,
    ) -> Result<Arc<Account>, Denial> {
        // This port asks for no client certificate, so only a password can stand in for one.
        let needs_password = node.replica.settings.requires_certificates();
        let is_open = !node.requires_auth() && !needs_password;
        if is_open && node.replica.settings.protected_mode.load(Relaxed) && !is_local(request) {
            return Err(Denial::Protected);
        }
        if !request.head.headers.contains_key(AUTHORIZATION) {
            let account = Arc::clone(node.users().default_account());
            let is_allowed = is_open && may_run(&account, command);
            return is_allowed.then_some(account).ok_or(Denial::NoLogin);
        }
        let account = self.log_in(node, request)?;
        if needs_password && account.effective(&node.replica.settings).passwords.is_none() {
            return Err(Denial::NoPassword);
        }
        may_run(&account, command).then_some(account).ok_or(Denial::NoPermission(command))
    }

    fn log_in(&self, node: &Node, request: &Request) -> Result<Arc<Account>, Denial> {
        // The lock is held during the check, so that parallel requests can't exceed the limit.
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let (client, now) = (request.peer.ip(), Instant::now());
        if failures.is_blocked(client, now) {
            return Err(Denial::TooManyFailures);
        }
        let account = credentials(request.header(AUTHORIZATION)).and_then(|(name, password)| {
            authenticate_request(
                node,
                (&name, &password),
                (request.peer, request.local),
                request.now_ms,
            )
        });
        account.ok_or_else(|| {
            failures.record(client, now);
            Denial::WrongLogin
        })
    }
}

/// The login of a request that [`Access::check`] has admitted as `account`.
pub(super) fn login(request: &Request, account: &Arc<Account>) -> Login {
    let password = credentials(request.header(AUTHORIZATION)).map(|(_, password)| password);
    Login::of_request(account, password.as_deref())
}

/// Whether the client is on this host, and is no web page of another host.
fn is_local(request: &Request) -> bool {
    request.peer.ip().to_canonical().is_loopback() && has_literal_host(request)
}

/// Whether the client used a name that no DNS server controls. Otherwise a web page could point its
/// own domain at this node's address (DNS rebinding).
fn has_literal_host(request: &Request) -> bool {
    let is_literal = |authority: Authority| {
        let host = authority.host();
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    };
    request.header(HOST).parse().is_ok_and(is_literal)
}

/// The user name and password in an Authorization header. An empty name means `default`.
fn credentials(header: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, encoded) = header.split_once(' ').filter(|(it, _)| it.eq_ignore_ascii_case("basic"))?;
    let mut decoded = [0; CREDENTIALS_BYTES_MAX];
    let len = STANDARD.decode_slice(encoded.trim(), &mut decoded).ok()?;
    let mut parts = decoded[..len].splitn(2, |byte| *byte == b':');
    let name = parts.next().filter(|name| !name.is_empty()).unwrap_or(b"default");
    Some((name.to_vec(), parts.next()?.to_vec()))
}

/// For each client, the start of its window and its failures since then.
#[derive(Default)]
struct Failures(HashMap<IpAddr, (Instant, u32)>);

impl Failures {
    fn is_blocked(&self, client: IpAddr, now: Instant) -> bool {
        let entry = self.0.get(&network(client));
        entry.is_some_and(|(since, count)| now - *since < WINDOW && *count >= FAILURES_MAX)
    }

    fn record(&mut self, client: IpAddr, now: Instant) {
        self.0.retain(|_, (since, _)| now - *since < WINDOW);
        self.0.entry(network(client)).or_insert((now, 0)).1 += 1;
        let oldest = || self.0.iter().min_by_key(|(_, (since, _))| *since).map(|(key, _)| *key);
        if let Some(oldest) = (self.0.len() > CLIENTS_MAX).then(oldest).flatten() {
            self.0.remove(&oldest);
        }
    }
}

/// One IPv6 host can use a whole /64.
fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_block_one_network_for_one_window() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let (mut failures, start) = (Failures::default(), Instant::now());
        for _ in 0..FAILURES_MAX {
            assert!(!failures.is_blocked(ip("fd00::1"), start));
            failures.record(ip("fd00::1"), start);
        }
        assert!(failures.is_blocked(ip("fd00::2"), start));
        assert!(!failures.is_blocked(ip("fd00:0:0:1::1"), start));
        assert!(!failures.is_blocked(ip("fd00::1"), start + WINDOW));
    }

    #[test]
    fn protected_mode_needs_a_local_client_and_a_literal_host() {
        for (peer, host, expected) in [
            ("127.0.0.1:1", "localhost:8379", true),
            ("[::1]:1", "[::1]:8379", true),
            ("127.0.0.1:1", "127.0.0.1.example.org", false),
            ("127.0.0.1:1", "", false),
            ("192.0.2.1:1", "localhost", false),
        ] {
            let request = hyper::Request::builder().header(HOST, host).body(());
            let (head, ()) = request.expect("a valid request").into_parts();
            let peer = peer.parse().expect("an address");
            assert_eq!(
                is_local(&Request { head, peer, local: peer, is_tls: false, now_ms: 1 }),
                expected,
                "{host}"
            );
        }
    }
}
