//! Loads certificates and private keys from the PEM files that parameters name.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::RwLock;

use anyhow::{Context as _, Result, ensure};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Far above the size of a system's CA bundle.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The content that a file had when it was read, and the parameter that named it.
#[derive(Clone, PartialEq, Eq)]
pub struct NamedFile {
    pub(crate) parameter: &'static str,
    path: PathBuf,
    content: Result<Vec<u8>, (io::ErrorKind, String)>,
    /// A pipe can be read only once.
    is_pipe: bool,
}

impl NamedFile {
    /// Reads the file that a parameter names. Returns `None` if the parameter is empty.
    pub fn given(parameter: &'static str, setting: &RwLock<Vec<u8>>) -> Option<NamedFile> {
        Some(NamedFile::of(parameter, setting)).filter(NamedFile::is_given)
    }

    /// Reads the file that a parameter names. An empty parameter counts as a missing file.
    pub fn of(parameter: &'static str, setting: &RwLock<Vec<u8>>) -> NamedFile {
        NamedFile::at(parameter, Path::new(&crate::text(setting)))
    }

    /// Reads the file that an option names.
    pub fn at(parameter: &'static str, path: &Path) -> NamedFile {
        let content = read(path).map_err(|error| (error.kind(), error.to_string()));
        let is_pipe = content.is_ok() && is_special(path);
        NamedFile { parameter, path: path.to_owned(), content, is_pipe }
    }

    /// Reads the file again, or the one at `path` instead. It never waits for a pipe.
    pub(crate) fn again(&self, path: Option<&Path>) -> NamedFile {
        let (parameter, path) = (self.parameter, path.unwrap_or(&self.path));
        if self.is_pipe && path == self.path {
            return self.clone();
        }
        if is_special(path) {
            let content = Err((io::ErrorKind::InvalidInput, "it is not a regular file".into()));
            return NamedFile { parameter, path: path.to_owned(), content, is_pipe: false };
        }
        NamedFile::at(parameter, path)
    }

    /// Whether the parameter is set.
    pub fn is_given(&self) -> bool {
        !self.path.as_os_str().is_empty()
    }

    /// The file's bytes, or the error from reading it.
    pub fn content(&self) -> io::Result<&[u8]> {
        self.content.as_deref().map_err(|(kind, text)| io::Error::new(*kind, text.clone()))
    }

    pub(crate) fn error_message(&self, what: &str) -> String {
        format!("{} {}: {what}", self.parameter, self.path.display())
    }

    /// Reads the file's certificates. Fails if there are none.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let message = || self.error_message("can't be read");
        let content = self.content().with_context(message)?;
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(content).collect();
        // The parser's errors can quote a line, which may belong to a key.
        let certificates =
            read.ok().context("it is incomplete or not PEM").with_context(message)?;
        ensure!(!certificates.is_empty(), self.error_message("contains no certificate"));
        Ok(certificates)
    }

    /// Reads the file's private key.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>> {
        let message = || self.error_message("contains no readable private key");
        PrivateKeyDer::from_pem_slice(self.content().with_context(message)?)
            .ok()
            .with_context(message)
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

fn is_special(path: &Path) -> bool {
    path.metadata().is_ok_and(|it| !it.is_file())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    if File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)? as u64 > FILE_BYTES_MAX
    {
        return Err(io::Error::other(format!("it is longer than {FILE_BYTES_MAX} bytes")));
    }
    Ok(content)
}
