//! TLS configurations that follow their files. Open connections are not affected.

use std::sync::{Arc, Mutex};

use anyhow::{Result, bail};
use rustls::pki_types::UnixTime;
use trefoil_node::certificates::{Certificate, Purpose};
use trefoil_replica::sync::lock;
use x509_cert::der::Decode as _;
use x509_cert::name::Name;

use crate::pem::NamedFile;
use crate::reload;
use crate::server_identity::ServerIdentity;
pub use crate::server_identity::Side;

/// The longest chain of issuers that is followed.
const ISSUERS_MAX: usize = 8;

/// A certificate chain, its private key and the trusted authorities.
pub type TlsFiles = [NamedFile; 3];

/// The most recently loaded valid configuration. Clones share it.
pub struct Reloadable<T>(Arc<Mutex<Option<Arc<T>>>>);

impl<T> Clone for Reloadable<T> {
    fn clone(&self) -> Self {
        Reloadable(Arc::clone(&self.0))
    }
}

impl<T: Send + Sync + 'static> Reloadable<T> {
    /// Calls `build` now, and with the previous configuration whenever the files change.
    pub fn new(
        side: Side,
        files: TlsFiles,
        build: impl Fn(&TlsFiles, Option<&T>) -> Result<T> + Send + 'static,
    ) -> Result<Self> {
        let (label, own, issuer) = match side {
            Side::Clients => ("client certificates", Purpose::Server, Purpose::ServerIssuer),
            Side::Peers => ("peer certificates", Purpose::Peer, Purpose::PeerIssuer),
        };
        let current = Reloadable(Arc::default());
        let shared = current.clone();
        reload::watch(label, files.into(), move |files| {
            let files: &TlsFiles = files.try_into()?;
            let previous = lock(&shared.0).clone();
            let config = build(files, previous.as_deref())?;
            let (chain, authorities) = (parse(&files[0]), parse(&files[2]));
            let leaf = chain.first().map(|it| it.certificate.clone());
            // A node starts with any certificate, but never changes to an invalid one.
            let new = leaf.as_ref().filter(|_| previous.is_some() && leaf != own.loaded());
            if let Some(state) = new.and_then(|it| it.invalidity(UnixTime::now().as_secs())) {
                bail!(files[0].error_message(&format!("the certificate {state}")));
            }
            let identity = ServerIdentity::new(files[0].certificates()?, &files[2]);
            // Nobody can connect with an expired certificate, so any valid one is better.
            let is_usable =
                own.loaded().is_none_or(|it| it.invalidity(UnixTime::now().as_secs()).is_none());
            if let Some(why) =
                previous.filter(|_| is_usable).and_then(|_| side.objection_to(&identity))
            {
                let users = if side == Side::Peers { "peers" } else { "clients" };
                bail!(files[0].error_message(&format!("{users} would refuse it: {why}")));
            }
            let shared = shared.clone();
            Ok(Box::new(move || {
                side.set_identity(identity);
                *lock(&shared.0) = Some(Arc::new(config));
                own.set_loaded(leaf.clone());
                issuer.set_loaded(first_to_expire(issuers(&chain, &authorities)));
                if own == Purpose::Server {
                    Purpose::Authority.set_loaded(first_to_expire(&authorities));
                }
                leaf.map(|it| format!(": serial {}", it.serial)).unwrap_or_default()
            }))
        })?;
        Ok(current)
    }

    /// The configuration for a new connection.
    pub fn current(&self) -> Arc<T> {
        lock(&self.0).clone().expect("the first configuration was loaded")
    }
}

struct Parsed {
    certificate: Certificate,
    subject: Name,
    issuer: Name,
}

/// The readable certificates of a file.
fn parse(file: &NamedFile) -> Vec<Parsed> {
    let describe = |der: &[u8]| {
        let certificate = x509_cert::Certificate::from_der(der).ok()?;
        let fields = certificate.tbs_certificate();
        // The encoding puts a zero before a number whose highest bit is set.
        let bytes = fields.serial_number().as_bytes();
        let bytes = bytes.strip_prefix(&[0]).filter(|rest| !rest.is_empty()).unwrap_or(bytes);
        let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
        let starts_s = fields.validity().not_before.to_unix_duration().as_secs();
        let expires_s = fields.validity().not_after.to_unix_duration().as_secs();
        Some(Parsed {
            certificate: Certificate { serial: digits.concat(), starts_s, expires_s },
            subject: fields.subject().clone(),
            issuer: fields.issuer().clone(),
        })
    };
    file.certificates().unwrap_or_default().iter().filter_map(|der| describe(der)).collect()
}

/// The known issuers above the chain's first certificate. A bundle's other certificates may expire
/// without effect. Of several with one name, the one that lasts longest counts.
fn issuers<'a>(chain: &'a [Parsed], authorities: &'a [Parsed]) -> impl Iterator<Item = &'a Parsed> {
    let issuer = move |below: &&'a Parsed| {
        let named = chain.iter().chain(authorities).filter(|it| it.subject == below.issuer);
        named.max_by_key(|it| it.certificate.expires_s).filter(|_| below.subject != below.issuer)
    };
    std::iter::successors(chain.first(), issuer).skip(1).take(ISSUERS_MAX)
}

fn first_to_expire<'a>(all: impl IntoIterator<Item = &'a Parsed>) -> Option<Certificate> {
    all.into_iter().map(|it| &it.certificate).min_by_key(|it| it.expires_s).cloned()
}
