//! The client behind `trefoil healthcheck`: asks the node that has these settings for its health.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use trefoil_config::settings::Settings;
use trefoil_transport::text;

use super::answers::WITNESS;
use super::listener::resolve;

/// A node's answers are much shorter.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// What a health check asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealthCheck {
    /// Whether the process is running: `/livez`.
    Live,
    /// Whether it serves clients: `/readyz`, or for a witness `/healthz`.
    Ready,
}

impl HealthCheck {
    /// Returns the node's answer if the check passes.
    ///
    /// # Errors
    /// The node fails the check, does not answer in time, or has no HTTP listener.
    pub fn run(self, settings: &Settings, timeout: Duration) -> Result<String> {
        let (http, deadline) = (text(&settings.http), Instant::now() + timeout);
        ensure!(
            !http.eq_ignore_ascii_case("off"),
            "`http` is off, and the health check needs it; set `http 127.0.0.1:8379` on the node"
        );
        let addresses: Vec<_> = resolve(&http)?.into_iter().map(reachable).collect();
        ensure!(
            addresses.iter().all(|it| it.port() != 0),
            "with `http {http}` the node chooses any port; pass the one in its log with --http"
        );
        let ask = |path| {
            get(&addresses, path, deadline).with_context(|| {
                format!(
                    "no answer from a node at {http}; check that it runs with this `http` address"
                )
            })
        };
        let answer = match self {
            HealthCheck::Live => ask("/livez")?,
            HealthCheck::Ready => match ask("/readyz")? {
                (503, reason) if reason == WITNESS => ask("/healthz")?,
                answer => answer,
            },
        };
        match answer {
            (200, body) if body.starts_with("ok") => Ok(body),
            (503, reason) => bail!("not ready: {reason}"),
            (status, _) => bail!("{http} is not a Trefoil node (HTTP status {status})"),
        }
    }
}

/// A listener on all addresses is reached through loopback.
fn reachable(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, address.port()).into(),
        _ => address,
    }
}

/// Returns the status code and the body from the first address that answers.
fn get(addresses: &[SocketAddr], path: &str, deadline: Instant) -> Result<(u16, String)> {
    let mut result = Err(anyhow!("the host name does not resolve"));
    for address in addresses {
        result = match exchange(address, path, deadline) {
            Ok(response) => return parse(&response).context("the response is not HTTP"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(anyhow!("timed out")),
            Err(error) => Err(error.into()),
        };
    }
    result
}

/// Uses HTTP/1.0, in which the body ends with the connection.
fn exchange(address: &SocketAddr, path: &str, deadline: Instant) -> io::Result<Vec<u8>> {
    let left = || {
        let left = deadline.saturating_duration_since(Instant::now());
        Some(left).filter(|left| !left.is_zero()).ok_or(ErrorKind::TimedOut)
    };
    let mut stream = TcpStream::connect_timeout(address, left()?)?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let (mut response, mut chunk) = (Vec::new(), [0; 1024]);
    while response.len() < RESPONSE_BYTES_MAX {
        stream.set_read_timeout(Some(left()?))?;
        match stream.read(&mut chunk)? {
            0 => break,
            count => response.extend_from_slice(&chunk[..count]),
        }
    }
    Ok(response)
}

fn parse(response: &[u8]) -> Option<(u16, String)> {
    let response = String::from_utf8_lossy(response);
    let (head, body) = response.strip_prefix("HTTP/1.")?.split_once("\r\n\r\n")?;
    Some((head.split_whitespace().nth(1)?.parse().ok()?, body.trim_end().to_owned()))
}
