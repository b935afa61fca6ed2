//! The TLS certificates that this process has loaded, for INFO. A file may be newer than these.

use std::sync::Mutex;

use trefoil_replica::sync::lock;

/// Certificates are loaded before the node exists, and SIGHUP reloads them for the whole process.
static LOADED: Mutex<[Option<Certificate>; 3]> = Mutex::new([const { None }; 3]);

/// The parameter that names a certificate.
#[derive(Clone, Copy)]
pub enum Purpose {
    /// `tls-cert-file`.
    Server,
    /// `peer-tls-cert-file`.
    Peer,
    /// `tls-ca-cert-file`.
    Authority,
}

/// The identity and lifetime of a certificate.
#[derive(Clone)]
pub struct Certificate {
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The end of its validity, in Unix seconds.
    pub expires_s: u64,
}

impl Purpose {
    /// The certificate that is in use.
    #[must_use]
    pub fn loaded(self) -> Option<Certificate> {
        lock(&LOADED)[self as usize].clone()
    }

    /// Records the certificate that new connections use.
    pub fn set_loaded(self, certificate: Option<Certificate>) {
        lock(&LOADED)[self as usize] = certificate;
    }
}
