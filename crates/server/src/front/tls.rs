//! Builds the TLS configuration for clients from `tls-cert-file`, `tls-key-file`,
//! `tls-ca-cert-file` and `tls-auth-clients`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result, ensure};
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use trefoil_config::settings::Settings;
use trefoil_transport::certificates::{Reloadable, Side, TlsFiles};
use trefoil_transport::pem::NamedFile;

/// The stored values of `tls-auth-clients`.
const AUTH_NO: u8 = 0;
const AUTH_OPTIONAL: u8 = 2;

/// Builds the configuration that all TLS client connections share.
pub(crate) fn server_config(settings: &Settings) -> Result<Reloadable<ServerConfig>> {
    let files = [
        NamedFile::of("tls-cert-file", &settings.tls_cert_file),
        NamedFile::of("tls-key-file", &settings.tls_key_file),
        NamedFile::of("tls-ca-cert-file", &settings.tls_ca_cert_file),
    ];
    let auth = settings.tls_auth_clients.load(Relaxed);
    Reloadable::new(Side::Clients, files, move |files, _| load(files, auth))
}

fn load([cert, key, ca]: &TlsFiles, auth: u8) -> Result<ServerConfig> {
    ensure!(cert.is_given(), "tls-port needs tls-cert-file");
    ensure!(key.is_given(), "tls-port needs tls-key-file");
    let provider = Arc::new(trefoil_transport::crypto_provider());
    let (chain, key) = (cert.certificates()?, key.key()?);
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = if auth == AUTH_NO {
        builder.with_no_client_auth()
    } else {
        let roots = Arc::new(authorities(ca.is_given().then_some(ca))?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
        let verifier =
            if auth == AUTH_OPTIONAL { verifier.allow_unauthenticated() } else { verifier };
        builder.with_client_cert_verifier(verifier.build()?)
    };
    let mut config = builder
        .with_single_cert(chain, key)
        .context("tls-key-file does not match tls-cert-file")?;
    Side::Clients.record_names(&mut config);
    Ok(config)
}

fn authorities(ca: Option<&NamedFile>) -> Result<rustls::RootCertStore> {
    let given = ca.context("tls-port needs tls-ca-cert-file").and_then(NamedFile::authorities);
    given.context("cannot verify client certificates; set tls-ca-cert-file, or tls-auth-clients no")
}
