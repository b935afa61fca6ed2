//! Loads certificates and private keys from the PEM files that parameters name.

use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use anyhow::{Context as _, Result, ensure};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// A file path, and the name of the parameter that set it, for error messages.
pub struct NamedFile {
    parameter: &'static str,
    path: PathBuf,
}

impl NamedFile {
    /// The file that a parameter names, or `None` if the parameter is empty.
    pub fn given(parameter: &'static str, setting: &RwLock<Vec<u8>>) -> Option<NamedFile> {
        let bytes = setting.read().unwrap_or_else(PoisonError::into_inner);
        let path = PathBuf::from(String::from_utf8_lossy(&bytes).into_owned());
        (!bytes.is_empty()).then_some(NamedFile { parameter, path })
    }

    /// A file that an option names.
    pub fn at(parameter: &'static str, path: &Path) -> NamedFile {
        NamedFile { parameter, path: path.to_owned() }
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn error_message(&self, what: &str) -> String {
        format!("{} {}: {what}", self.parameter, self.path.display())
    }

    /// Reads the file's certificates. Fails if there are none.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let read: Result<Vec<_>, _> = CertificateDer::pem_file_iter(self.path())
            .and_then(|certificates| certificates.collect());
        let certificates = read.with_context(|| self.error_message("can't be read"))?;
        ensure!(!certificates.is_empty(), self.error_message("contains no certificate"));
        Ok(certificates)
    }

    /// Reads the file's private key.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>> {
        PrivateKeyDer::from_pem_file(self.path())
            .with_context(|| self.error_message("contains no readable private key"))
    }

    /// Reads the file's certificates as trusted certificate authorities.
    pub fn authorities(&self) -> Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        for authority in self.certificates()? {
            roots.add(authority).with_context(|| self.error_message("not a CA certificate"))?;
        }
        Ok(roots)
    }
}
