//! The client behind `trefoil healthcheck`: asks the node that has these settings for its health.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use reqwest::Client;
use reqwest::redirect::Policy;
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
            let left = deadline.saturating_duration_since(Instant::now());
            get(&addresses, path, left).map_err(|error| {
                anyhow!(
                    "no answer from a node at {http}; check that it runs with this `http` \
                     address: {}",
                    error.root_cause()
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
fn get(addresses: &[SocketAddr], path: &str, timeout: Duration) -> Result<(u16, String)> {
    // The client needs a provider even without TLS. This fails only if one is installed already.
    let _ = trefoil_transport::crypto_provider().install_default();
    let client = Client::builder()
        .no_proxy()
        .redirect(Policy::none())
        // The image need not have any root certificates.
        .tls_certs_only([])
        .resolve_to_addrs("localhost", addresses)
        .timeout(timeout)
        .build()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut response = client.get(format!("http://localhost{path}")).send().await?;
        let mut body = Vec::new();
        while body.len() < RESPONSE_BYTES_MAX
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        Ok((response.status().as_u16(), String::from_utf8_lossy(&body).trim_end().to_owned()))
    })
}
