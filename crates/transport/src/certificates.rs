//! TLS configurations that SIGHUP reloads from their files. Open connections are not affected.

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use anyhow::Result;
use rustls::pki_types::CertificateDer;
use trefoil_node::certificates::{Certificate, Purpose};
use x509_cert::der::Decode as _;

static RELOADERS: Mutex<Vec<Box<dyn Fn() + Send>>> = Mutex::new(Vec::new());

/// The most recently loaded valid configuration. Clones share it.
pub struct Reloadable<T>(Arc<RwLock<Arc<T>>>);

impl<T> Clone for Reloadable<T> {
    fn clone(&self) -> Self {
        Reloadable(Arc::clone(&self.0))
    }
}

impl<T: Send + Sync + 'static> Reloadable<T> {
    /// Calls `load` now and at every [`reload_all`]. `purpose` names the certificates in the log.
    pub fn new(
        purpose: &'static str,
        load: impl Fn() -> Result<T> + Send + 'static,
    ) -> Result<Self> {
        let current = Arc::new(RwLock::new(Arc::new(load()?)));
        let shared = Arc::clone(&current);
        let reload = move || match load() {
            Ok(loaded) => {
                *shared.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(loaded);
                tracing::info!("reloaded the {purpose} certificates");
            }
            Err(error) => tracing::error!("{error:#}; keeping the previous {purpose} certificates"),
        };
        on_reload(reload);
        Ok(Reloadable(current))
    }

    /// The configuration for a new connection.
    pub fn current(&self) -> Arc<T> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Shows in INFO that these certificates are in use, by the one that expires first.
pub fn report(purpose: Purpose, certificates: &[CertificateDer<'_>]) {
    let describe = |der: &CertificateDer<'_>| {
        let certificate = x509_cert::Certificate::from_der(der).ok()?;
        let fields = certificate.tbs_certificate();
        // The encoding puts a zero before a number whose highest bit is set.
        let bytes = fields.serial_number().as_bytes();
        let bytes = bytes.strip_prefix(&[0]).filter(|rest| !rest.is_empty()).unwrap_or(bytes);
        let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
        let expires_s = fields.validity().not_after.to_unix_duration().as_secs();
        Some(Certificate { serial: digits.concat(), expires_s })
    };
    purpose.set_loaded(certificates.iter().filter_map(describe).min_by_key(|it| it.expires_s));
}

/// Has every [`reload_all`] call `reload`.
pub fn on_reload(reload: impl Fn() + Send + 'static) {
    RELOADERS.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(reload));
}

/// Reloads the certificates and peer secrets of this process, and returns whether there are any.
pub fn reload_all() -> bool {
    let reloaders = RELOADERS.lock().unwrap_or_else(PoisonError::into_inner);
    reloaders.iter().for_each(|reload| reload());
    !reloaders.is_empty()
}
