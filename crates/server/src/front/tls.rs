//! Builds the TLS configuration for clients from `tls-cert-file`, `tls-key-file`,
//! `tls-ca-cert-file` and `tls-auth-clients`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, RwLock};

use anyhow::{Context, Result};
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use trefoil_config::settings::Settings;
use trefoil_node::certificates::Purpose;
use trefoil_transport::certificates::{Reloadable, report};
use trefoil_transport::pem::NamedFile;

/// The stored values of `tls-auth-clients`.
const AUTH_NO: u8 = 0;
const AUTH_OPTIONAL: u8 = 2;

/// Builds the configuration that all TLS client connections share.
pub(crate) fn server_config(settings: &Settings) -> Result<Reloadable<ServerConfig>> {
    let cert = file("tls-cert-file", &settings.tls_cert_file)?;
    let key = file("tls-key-file", &settings.tls_key_file)?;
    let ca = NamedFile::given("tls-ca-cert-file", &settings.tls_ca_cert_file);
    let auth = settings.tls_auth_clients.load(Relaxed);
    Reloadable::new("client", move || load(&cert, &key, ca.as_ref(), auth))
}

fn load(
    cert: &NamedFile,
    key: &NamedFile,
    ca: Option<&NamedFile>,
    auth: u8,
) -> Result<ServerConfig> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let (chain, key) = (cert.certificates()?, key.key()?);
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = if auth == AUTH_NO {
        builder.with_no_client_auth()
    } else {
        let roots = Arc::new(authorities(ca)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
        let verifier =
            if auth == AUTH_OPTIONAL { verifier.allow_unauthenticated() } else { verifier };
        builder.with_client_cert_verifier(verifier.build()?)
    };
    let own = chain[..1].to_vec();
    let config = builder
        .with_single_cert(chain, key)
        .context("tls-key-file does not match tls-cert-file")?;
    report(Purpose::Server, &own);
    report(Purpose::Authority, &ca.and_then(|it| it.certificates().ok()).unwrap_or_default());
    Ok(config)
}

fn authorities(ca: Option<&NamedFile>) -> Result<rustls::RootCertStore> {
    let given = ca.context("tls-port needs tls-ca-cert-file").and_then(NamedFile::authorities);
    given.context("cannot verify client certificates; set tls-ca-cert-file, or tls-auth-clients no")
}

fn file(parameter: &'static str, setting: &RwLock<Vec<u8>>) -> Result<NamedFile> {
    NamedFile::given(parameter, setting).with_context(|| format!("tls-port needs {parameter}"))
}
