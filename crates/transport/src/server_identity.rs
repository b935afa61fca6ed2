//! Checks this node's certificates as the peers and clients that connect to it do.
//!
//! A new certificate must pass every check that the one in use passes. The names that matter are
//! the host that the node announces and those that connections have asked for.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use rustls::ServerConfig;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use trefoil_replica::sync::lock;
use webpki::EndEntityCert;
use x509_cert::der::Decode as _;
use x509_cert::der::oid::{AssociatedOid as _, ObjectIdentifier};
use x509_cert::ext::pkix::ExtendedKeyUsage;
use x509_cert::name::Name;

use crate::pem::NamedFile;

/// A wildcard certificate covers any number of names.
const REQUESTED_MAX: usize = 64;
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const NO_SERVER_USE: &str = "does not allow server use (the extended key usage serverAuth)";

/// Certificates are loaded before the node exists, and for the whole process.
static LISTENERS: [Mutex<Listener>; 2] = [const { Mutex::new(Listener::UNUSED) }; 2];

/// The connections that a configuration is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The `tls-*` parameters.
    Clients,
    /// The `peer-tls-*` parameters.
    Peers,
}

struct Listener {
    identity: Option<ServerIdentity>,
    announced: Option<String>,
    /// The names that connections have asked for, and that the certificate covered then.
    requested: BTreeSet<String>,
}

impl Listener {
    const UNUSED: Listener =
        Listener { identity: None, announced: None, requested: BTreeSet::new() };
}

/// A certificate chain, and how it fared when it was loaded.
pub(crate) struct ServerIdentity {
    chain: Vec<CertificateDer<'static>>,
    issuer: Option<Name>,
    allows_server_use: bool,
    /// Whether a client with this node's CA file accepts the chain.
    is_trusted: bool,
}

impl ServerIdentity {
    pub(crate) fn new(chain: Vec<CertificateDer<'static>>, ca: &NamedFile) -> ServerIdentity {
        let leaf = x509_cert::Certificate::from_der(&chain[0]).ok();
        let fields = leaf.as_ref().map(x509_cert::Certificate::tbs_certificate);
        let usages = fields.and_then(|fields| {
            let found =
                fields.extensions()?.iter().find(|it| it.extn_id == ExtendedKeyUsage::OID)?;
            ExtendedKeyUsage::from_der(found.extn_value.as_bytes()).ok()
        });
        ServerIdentity {
            issuer: fields.map(|it| it.issuer().clone()),
            allows_server_use: usages.is_none_or(|it| it.0.contains(&SERVER_AUTH)),
            is_trusted: is_trusted(&chain, ca),
            chain,
        }
    }

    fn covers(&self, host: &str) -> bool {
        covers(&self.chain[0], host)
    }
}

/// Whether a certificate is valid for a DNS name or an IP address.
pub(crate) fn covers(certificate: &CertificateDer<'_>, host: &str) -> bool {
    match (EndEntityCert::try_from(certificate), ServerName::try_from(host)) {
        (Ok(own), Ok(name)) => own.verify_is_valid_for_subject_name(&name).is_ok(),
        _ => false,
    }
}

fn is_trusted(chain: &[CertificateDer<'_>], ca: &NamedFile) -> bool {
    let (Ok(leaf), Ok(roots)) = (ParsedCertificate::try_from(&chain[0]), ca.authorities()) else {
        return false;
    };
    let algorithms = crate::crypto::crypto_provider().signature_verification_algorithms;
    let now = UnixTime::now();
    verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &chain[1..], now, algorithms.all)
        .is_ok()
}

impl Side {
    fn listener(self) -> &'static Mutex<Listener> {
        &LISTENERS[self as usize]
    }

    /// Records the host that this side's users are told to connect to.
    pub(crate) fn set_announced(self, host: String) {
        lock(self.listener()).announced = Some(host);
    }

    pub(crate) fn set_identity(self, identity: ServerIdentity) {
        lock(self.listener()).identity = Some(identity);
    }

    /// Makes a configuration record the names that connections ask for.
    pub fn record_names(self, config: &mut ServerConfig) {
        config.cert_resolver = Arc::new(NameRecorder(self, Arc::clone(&config.cert_resolver)));
    }

    /// Why those who accept the certificate in use would refuse `new`, if they would.
    pub(crate) fn objection_to(self, new: &ServerIdentity) -> Option<String> {
        let Listener { identity, announced, requested } = &*lock(self.listener());
        // Nothing connects to the peer side of a proxy.
        let old = identity.as_ref().filter(|_| self == Side::Clients || announced.is_some())?;
        let mut hosts = announced.iter().chain(requested);
        // Clients may trust a CA that this node does not know.
        let is_same_ca =
            self == Side::Peers || (new.issuer == old.issuer && new.chain != old.chain);
        if old.allows_server_use && !new.allows_server_use {
            Some(format!("it {NO_SERVER_USE}"))
        } else if let Some(host) = hosts.find(|host| old.covers(host) && !new.covers(host)) {
            Some(format!(
                "it is not valid for {host}, where they reach this node (only a restart drops a name)"
            ))
        } else {
            (is_same_ca && old.is_trusted && !new.is_trusted).then(|| {
                "it does not lead to a CA in the CA file; is an intermediate certificate missing?"
                    .into()
            })
        }
    }

    /// Why connections to this node fail with the certificate in use, apart from its lifetime.
    /// Clients often use another host than the announced one, so only peers' need be covered.
    #[must_use]
    pub fn defect(self) -> Option<String> {
        let Listener { identity, announced, .. } = &*lock(self.listener());
        let identity = identity.as_ref()?;
        match (self, announced) {
            (Side::Clients, _) if !identity.allows_server_use => {
                Some(format!("tls-cert-file {NO_SERVER_USE}"))
            }
            (Side::Peers, Some(_)) if !identity.allows_server_use => {
                Some(format!("peer-tls-cert-file {NO_SERVER_USE}"))
            }
            (Side::Peers, Some(host)) if !identity.covers(host) => Some(format!(
                "peer-tls-cert-file is not valid for {host}, which this node announces"
            )),
            _ => None,
        }
    }
}

#[derive(Debug)]
struct NameRecorder(Side, Arc<dyn ResolvesServerCert>);

impl ResolvesServerCert for NameRecorder {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some(name) = hello.server_name() {
            let Listener { identity, requested, .. } = &mut *lock(self.0.listener());
            let is_new = requested.len() < REQUESTED_MAX && !requested.contains(name);
            if is_new && identity.as_ref().is_some_and(|it| it.covers(name)) {
                requested.insert(name.into());
            }
        }
        self.1.resolve(hello)
    }
}
