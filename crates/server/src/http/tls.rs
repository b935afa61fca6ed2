//! HTTPS, on the same port as plain HTTP, so that probes and scrapers need no certificates.

use std::io;
use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::{HOST, HeaderName, HeaderValue, LOCATION};
use hyper::http::uri::Authority;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use trefoil_transport::certificates::Reloadable;

use super::message::{Request, Response, json_error, text};

/// The first byte of a TLS connection. No HTTP method starts with it.
const HANDSHAKE: u8 = 0x16;

const NEEDS_TLS: &str = "This node accepts only TLS clients, so its console and API need \
    https:// on this port. Health checks and metrics work without it.";

/// A connection with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Completes the TLS handshake if the client starts one, and returns whether it has. `clients` is
/// the configuration of `tls-port`.
pub(super) async fn negotiate(
    stream: TcpStream,
    clients: Option<Reloadable<ServerConfig>>,
) -> io::Result<(Box<dyn Stream>, bool)> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    let Some(clients) = clients.filter(|_| first == [HANDSHAKE]).map(|it| it.current()) else {
        return Ok((Box::new(stream), false));
    };
    // Browsers rarely have client certificates, so `Access` demands a password in their place.
    let config = ServerConfig::builder_with_provider(Arc::clone(clients.crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&clients.cert_resolver));
    Ok((Box::new(TlsAcceptor::from(Arc::new(config)).accept(stream).await?), true))
}

/// Sends a browser to the console over HTTPS. The browser keeps the URL's fragment.
pub(super) fn redirect(request: &Request) -> Response {
    let host = request.header(HOST).parse::<Authority>().ok();
    let location = host.and_then(|host| HeaderValue::try_from(format!("https://{host}/")).ok());
    // A proxy that ends TLS would send the redirected request here in plain text again.
    let is_proxied = request.header(HeaderName::from_static("x-forwarded-proto")) == "https";
    let Some(location) = location.filter(|_| !is_proxied) else { return refusal() };
    let mut response = text(StatusCode::TEMPORARY_REDIRECT, format!("{NEEDS_TLS}\n"));
    response.headers_mut().insert(LOCATION, location);
    response
}

/// The answer of the API in plain text. After a redirect, a script would work, and go on sending
/// its password in plain text first.
pub(super) fn refusal() -> Response {
    json_error(StatusCode::FORBIDDEN, NEEDS_TLS)
}
