//! Mutual TLS between nodes: each end presents a certificate, and verifies the other's against the
//! same certificate authorities.
//!
//! The dialer also verifies that the certificate is valid for the host that it dialed. Links are
//! few and long-lived, so session resumption is off and every link gets a full handshake. Nodes use
//! only TLS 1.3.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use mio::net::TcpStream;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use trefoil_config::settings::Settings;
use webpki::EndEntityCert;

use crate::certificates::{Reloadable, Side, TlsFiles};
use crate::crypto::crypto_provider;
use crate::pem::NamedFile;
use crate::server_identity::covers;
use crate::socket::Transport;

type TlsStream = rustls::StreamOwned<ClientConnection, std::net::TcpStream>;

/// The TLS configuration that all of a node's peer links share.
#[derive(Clone)]
pub struct PeerTls(Reloadable<Configs>);

struct Configs {
    certificate: CertificateDer<'static>,
    /// Whether a node with the same CA file accepted the certificate when it was loaded.
    is_trusted: bool,
    accepting: Arc<ServerConfig>,
    dialling: Arc<ClientConfig>,
}

impl PeerTls {
    /// Loads the files that the `peer-tls-*` parameters name. Returns `None` if none of them is
    /// set.
    pub fn configured(settings: &Settings) -> Result<Option<PeerTls>> {
        let settings = &settings.replication;
        let cert = NamedFile::given("peer-tls-cert-file", &settings.peer_tls_cert_file);
        let key = NamedFile::given("peer-tls-key-file", &settings.peer_tls_key_file);
        let ca = NamedFile::given("peer-tls-ca-cert-file", &settings.peer_tls_ca_cert_file);
        let (cert, key, ca) = match (cert, key, ca) {
            (None, None, None) => return Ok(None),
            (Some(cert), Some(key), Some(ca)) => (cert, key, ca),
            (None, ..) => bail!("TLS between nodes needs peer-tls-cert-file as well"),
            (_, None, _) => bail!("TLS between nodes needs peer-tls-key-file as well"),
            (.., None) => bail!("TLS between nodes needs peer-tls-ca-cert-file as well"),
        };
        Ok(Some(PeerTls(Reloadable::new(Side::Peers, [cert, key, ca], PeerTls::load)?)))
    }

    fn load([cert, key, ca]: &TlsFiles, previous: Option<&Configs>) -> Result<Configs> {
        let (chain, key, roots) = (cert.certificates()?, key.key()?, Arc::new(ca.authorities()?));
        let certificate = chain[0].clone();
        let provider = Arc::new(crypto_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .context("peer-tls-ca-cert-file")?;
        let verified = verifier.verify_client_cert(&certificate, &chain[1..], UnixTime::now());
        let is_trusted = verified.is_ok();
        let mismatch = "peer-tls-key-file does not match peer-tls-cert-file";
        let mut accepting = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .context(mismatch)?;
        accepting.send_tls13_tickets = 0;
        Side::Peers.record_names(&mut accepting);
        let mut dialling = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .context(mismatch)?;
        dialling.resumption = Resumption::disabled();
        if !is_trusted && previous.is_some_and(|it| it.is_trusted) {
            bail!(cert.error_message(
                "peers would refuse it: it must be valid now, allow client use, and come from a CA \
                 in peer-tls-ca-cert-file"
            ));
        }
        Ok(Configs {
            certificate,
            is_trusted,
            accepting: Arc::new(accepting),
            dialling: Arc::new(dialling),
        })
    }

    /// Whether nodes that dial `host` would accept this node's certificate for that name.
    pub(super) fn is_valid_for(&self, host: &str) -> bool {
        covers(&self.0.current().certificate, host)
    }

    /// The DNS names in this node's certificate.
    pub(super) fn dns_names(&self) -> Vec<String> {
        let configs = self.0.current();
        let Ok(own) = EndEntityCert::try_from(&configs.certificate) else { return Vec::new() };
        own.valid_dns_names().map(str::to_ascii_lowercase).collect()
    }

    /// Starts the server side of TLS on an accepted connection.
    pub(super) fn accept(&self, stream: TcpStream) -> Result<Transport, String> {
        let session = ServerConnection::new(Arc::clone(&self.0.current().accepting));
        session.map(|session| Transport::tls(stream, session)).map_err(|error| error.to_string())
    }

    /// Starts the client side of TLS on a connection to `host`.
    pub(super) fn dial(&self, stream: TcpStream, host: &str) -> Result<Transport, String> {
        Ok(Transport::tls(stream, self.session(host)?))
    }

    /// Starts the client side of TLS on a blocking socket, and waits for the handshake to complete.
    pub fn connect(
        &self,
        stream: std::net::TcpStream,
        host: &str,
    ) -> Result<Box<TlsStream>, String> {
        let mut stream = TlsStream::new(self.session(host)?, stream);
        while stream.conn.is_handshaking() {
            let handshake = stream.conn.complete_io(&mut stream.sock);
            handshake.map_err(|error| format!("TLS handshake failed: {error}"))?;
        }
        Ok(Box::new(stream))
    }

    fn session(&self, host: &str) -> Result<ClientConnection, String> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| format!("'{host}' is not a valid TLS server name"))?;
        ClientConnection::new(Arc::clone(&self.0.current().dialling), name)
            .map_err(|error| error.to_string())
    }
}
