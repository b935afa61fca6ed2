//! Document tokens: JSON Web Tokens signed with HS256, so that any JWT library can mint them.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::hmac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const TOKEN_BYTES_MAX: usize = 8 << 10;
/// How far the clock of an application that signs tokens may be ahead.
const SKEW_MS_MAX: u64 = 60_000;
const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;

/// What a token's holder may do with its document.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// Receive edits, and share presence.
    Read,
    /// Also edit.
    Write,
}

/// The payload of a token. Other claims are ignored.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Claims {
    /// The document's key.
    pub key: String,
    /// What the holder may do.
    pub access: Access,
    /// The end of the token's validity, in Unix seconds.
    pub exp: serde_json::Number,
    /// The start of its validity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nbf: Option<serde_json::Number>,
    /// When it was issued, in Unix seconds. Any other type counts as absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iat: Option<serde_json::Value>,
    /// The user's last revocation before DOC.TOKEN minted it. Unlike `iat`, it needs no clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trefoil_revocation: Option<u64>,
    /// The ACL user that the holder's commands run as, if not `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// False if the document must exist already. True if even the copy of a deleted document may
    /// create it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create: Option<bool>,
    /// The generation that the document must have, as DOC.INFO shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<String>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
}

impl Claims {
    /// Signs the claims.
    #[must_use]
    pub fn sign(&self, secret: &[u8]) -> String {
        let payload = serde_json::to_vec(self).expect("claims are plain JSON");
        let signed = format!("{}.{}", BASE64.encode(HEADER), BASE64.encode(payload));
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), signed.as_bytes());
        format!("{signed}.{}", BASE64.encode(tag))
    }

    /// Reads a token that one of `secrets` has signed and that is valid at `now_ms`.
    ///
    /// # Errors
    /// The reason for refusing it.
    pub fn verify(token: &[u8], secrets: &[Vec<u8>], now_ms: u64) -> Result<Claims, &'static str> {
        let text = str::from_utf8(token).ok().filter(|it| it.len() <= TOKEN_BYTES_MAX);
        let (signed, tag) = text.and_then(|it| it.rsplit_once('.')).ok_or("a token is required")?;
        let tag = BASE64.decode(tag).unwrap_or_default();
        let mut keys = secrets.iter().map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret));
        if !keys.any(|key| hmac::verify(&key, signed.as_bytes(), &tag).is_ok()) {
            return Err("the token is not signed with this node's websocket-secret");
        }
        let (header, payload) = signed.split_once('.').unwrap_or_default();
        decode::<Header>(header).filter(|it| it.alg == "HS256").ok_or("a token must use HS256")?;
        let claims: Claims = decode(payload)
            .ok_or("a token needs the claims key, access (\"read\" or \"write\") and exp")?;
        if now_ms >= claims.expires_ms() {
            return Err(EXPIRED);
        } else if claims.nbf.as_ref().is_some_and(|from| now_ms < to_ms(from)) {
            return Err("the token is not valid yet");
        }
        Ok(claims)
    }

    /// Checks that the token is provably newer than a revocation of its user's tokens.
    pub(crate) fn check_issued_after(
        &self,
        revoked_ms: u64,
        now_ms: u64,
    ) -> Result<(), &'static str> {
        let issued_ms = self.iat.as_ref().and_then(serde_json::Value::as_number).map(to_ms);
        match (self.trefoil_revocation, issued_ms) {
            (Some(known_ms), _) if known_ms >= revoked_ms => Ok(()),
            (None, Some(at_ms)) if at_ms > now_ms + SKEW_MS_MAX => {
                Err("the token's iat is in the future; it must be in Unix seconds")
            }
            (None, Some(at_ms)) if at_ms > revoked_ms => Ok(()),
            _ => Err("the token was revoked; use DOC.TOKEN, or sign one with a later iat"),
        }
    }

    pub(crate) fn expires_ms(&self) -> u64 {
        to_ms(&self.exp)
    }
}

pub(crate) const EXPIRED: &str = "the token has expired";

fn to_ms(seconds: &serde_json::Number) -> u64 {
    (seconds.as_f64().unwrap_or(0.0) * 1_000.0) as u64
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_only_unchanged_in_time_and_under_a_known_secret() {
        let (key, exp) = ("notes".into(), 10.into());
        let claims = Claims {
            key,
            access: Access::Read,
            exp,
            nbf: None,
            iat: None,
            trefoil_revocation: None,
            user: None,
            create: None,
            generation: Some("1f".into()),
        };
        let (token, secrets) = (claims.sign(b"old").into_bytes(), [b"new".to_vec(), b"old".into()]);
        assert_eq!(Claims::verify(&token, &secrets, 9_999), Ok(claims));
        assert_eq!(Claims::verify(&token, &secrets, 10_000), Err(EXPIRED));
        assert!(Claims::verify(&token, &secrets[..1], 0).is_err());
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed[at] ^= 1;
            assert!(Claims::verify(&changed, &secrets, 0).is_err(), "byte {at}");
            assert!(Claims::verify(&token[..at], &secrets, 0).is_err(), "length {at}");
        }
    }
}
