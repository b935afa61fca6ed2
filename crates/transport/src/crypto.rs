//! The choice of a cryptography library.

/// The provider for all TLS connections.
#[expect(deprecated, reason = "aws-lc has post-quantum key exchange, but takes minutes to build")]
#[must_use]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
