//! The TLS certificates that this process has loaded, and when their expiry is a problem.

use std::sync::Mutex;

use trefoil_replica::health::{Cause, Problem};
use trefoil_replica::sync::lock;

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;
/// The earliest warning before a certificate expires.
const WARNING_S_MAX: u64 = 30 * DAY_S;
/// The warning starts in the last eighth of a lifetime, after automatic renewal should have run.
const WARNING_DIVISOR: u64 = 8;

/// Certificates are loaded before the node exists, and for the whole process.
static LOADED: Mutex<[Option<Certificate>; 5]> = Mutex::new([const { None }; 5]);

/// The use of a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// `tls-cert-file`.
    Server,
    /// The first to expire among the CA certificates that lead to `tls-cert-file`.
    ServerIssuer,
    /// `peer-tls-cert-file`.
    Peer,
    /// The first to expire among the CA certificates that lead to `peer-tls-cert-file`.
    PeerIssuer,
    /// The first to expire in `tls-ca-cert-file`, which may be unused.
    Authority,
}

/// The identity and lifetime of a certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The start of its validity, in Unix seconds.
    pub starts_s: u64,
    /// The end of its validity, in Unix seconds.
    pub expires_s: u64,
}

impl Certificate {
    /// Says why the certificate is invalid at this Unix time, if it is.
    #[must_use]
    pub fn invalidity(&self, now_s: u64) -> Option<&'static str> {
        let expired = (now_s > self.expires_s).then_some("has expired");
        expired.or((now_s < self.starts_s).then_some("is not valid yet"))
    }

    fn problem(&self, name: &str, now_s: u64) -> Option<Problem> {
        let text = |state: &str| format!("{name} (serial {}) {state}", self.serial);
        let Some(left_s) = self.expires_s.checked_sub(now_s) else {
            return Some(Cause::CertificateExpired.because(text("has expired")));
        };
        let lifetime_s = self.expires_s.saturating_sub(self.starts_s);
        // A problem is logged whenever its text changes.
        let state = match (left_s / DAY_S, left_s / HOUR_S) {
            (days @ 2.., _) => format!("expires in {days} days"),
            (_, hours @ 2..) => format!("expires in {hours} hours"),
            _ => "expires within 2 hours".into(),
        };
        (left_s <= WARNING_S_MAX.min(lifetime_s / WARNING_DIVISOR))
            .then(|| Cause::CertificateExpiring.because(text(&state)))
    }
}

impl Purpose {
    /// The certificates that connections depend on, with their metric labels and descriptions.
    pub const MONITORED: [(Purpose, &str, &str); 4] = [
        (Purpose::Server, "server", "the certificate in tls-cert-file"),
        (Purpose::ServerIssuer, "server-ca", "the CA certificate for tls-cert-file"),
        (Purpose::Peer, "peer", "the certificate in peer-tls-cert-file"),
        (Purpose::PeerIssuer, "peer-ca", "the CA certificate for peer-tls-cert-file"),
    ];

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

/// The problems of the loaded certificates. `is_tls_only` says that there is no plaintext port.
#[must_use]
pub fn problems(now_s: u64, is_tls_only: bool) -> Vec<Problem> {
    let invalid = Purpose::Server.loaded().and_then(|it| it.invalidity(now_s));
    let unready = invalid.filter(|_| is_tls_only).map(|state| {
        Cause::NoValidCertificate.because(format!("clients need TLS, and the certificate {state}"))
    });
    let each =
        Purpose::MONITORED.iter().filter_map(|(it, _, name)| it.loaded()?.problem(name, now_s));
    unready.into_iter().chain(each).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_after_a_missed_renewal_and_at_most_30_days_early() {
        for (lifetime_days, warned_days) in [(8, 1), (90, 11), (365, 30), (3_650, 30)] {
            let expires_s = lifetime_days * DAY_S;
            let certificate = Certificate { serial: "01".into(), starts_s: 0, expires_s };
            let cause = |now_s| certificate.problem("it", now_s).map(|it| it.cause);
            assert_eq!(cause(expires_s - (warned_days + 1) * DAY_S), None);
            assert_eq!(cause(expires_s - warned_days * DAY_S), Some(Cause::CertificateExpiring));
            assert_eq!(cause(expires_s + 1), Some(Cause::CertificateExpired));
        }
    }
}
