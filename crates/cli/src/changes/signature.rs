//! Signs requests with the `v1` scheme of Standard Webhooks, which is HMAC-SHA256.

use std::path::Path;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use ring::{digest, hmac};

const SECRET_BYTES_MIN: usize = 24;

/// The secrets of `--webhook-secret-file`. Each one signs, so that a receiver can change its own.
pub(super) struct Signer(Vec<hmac::Key>);

impl Signer {
    /// Errors omit the path, because it may be the secret itself.
    pub(super) fn load(path: &Path) -> Result<Signer> {
        let text = std::fs::read_to_string(path).context("cannot read --webhook-secret-file")?;
        let parse = |line: &str| {
            let encoded = line.strip_prefix("whsec_").unwrap_or(line).trim_end_matches('=');
            let secret = STANDARD_NO_PAD.decode(encoded).ok()?;
            (secret.len() >= SECRET_BYTES_MIN).then(|| hmac::Key::new(hmac::HMAC_SHA256, &secret))
        };
        let keys: Option<Vec<_>> = text.split_whitespace().map(parse).collect();
        keys.filter(|keys| !keys.is_empty()).map(Signer).with_context(|| {
            format!(
                "--webhook-secret-file needs one secret a line, of at least {SECRET_BYTES_MIN} \
                 bytes in base64\nCreate one with: echo whsec_$(openssl rand -base64 32)"
            )
        })
    }

    /// The headers of one attempt. Receivers skip an id that they have seen, so only requests with
    /// the same body share one.
    pub(super) fn headers(&self, body: &str, unix_seconds: i64) -> [(&'static str, String); 3] {
        let id = format!("msg_{}", fingerprint(body));
        let signed = format!("{id}.{unix_seconds}.{body}");
        let sign = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, signed.as_bytes())));
        [
            ("webhook-id", id),
            ("webhook-timestamp", unix_seconds.to_string()),
            ("webhook-signature", Vec::from_iter(self.0.iter().map(sign)).join(" ")),
        ]
    }
}

/// A hash of 24 letters, digits, `-` and `_`.
pub(super) fn fingerprint(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(&digest::digest(&digest::SHA256, text.as_bytes()).as_ref()[..18])
}
