//! Protects each control message, so that a cluster with a secret but no TLS still has an encrypted
//! control plane.
//!
//! With a secret, messages are encrypted with ChaCha20-Poly1305 (RFC 8439), under a key derived
//! with HKDF-SHA256 (RFC 5869). Without one they only get a checksum, since the link is then on
//! loopback or under TLS. Replays are not detected, because the state machines tolerate duplicates.
//!
//! A sealed message is called a datagram here. Its format is
//! `version u8 | nonce (12 bytes) | ciphertext | tag (16 bytes)`, or
//! `version u8 | plain | crc u32`. The tag or the checksum covers the version.
//!
//! Invariants:
//! * Each datagram has a fresh random 96-bit nonce. Among 2^32 datagrams, the probability of a
//!   collision is below 2^-32.
//! * No datagram is longer than [`SEALED_BYTES_MAX`].

use crc_fast::{CrcAlgorithm, Digest};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

/// The longest sealed message. It leaves room for a snapshot of the control state.
pub(crate) const SEALED_BYTES_MAX: usize = 32 << 20;

/// The longest plaintext that fits in a datagram of either format, in bytes.
pub(crate) const PLAIN_BYTES_MAX: usize = SEALED_BYTES_MAX - SEAL_BYTES;

const SEALED: u8 = 1;
const CHECKED: u8 = 2;

/// The HKDF context string. Changing it changes the key, and so requires a new version.
const KEY_INFO: &[u8] = b"trefoil control datagram 1";

const TAG_BYTES: usize = 16;
const CRC_BYTES: usize = 4;
const SEAL_BYTES: usize = 1 + NONCE_LEN + TAG_BYTES;

/// A message that is too long for a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TooLong {
    /// The message's length. The limit is [`PLAIN_BYTES_MAX`].
    pub bytes: usize,
}

/// Why a datagram is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NotSealed {
    /// It is too short or too long.
    Length(usize),
    /// Its version is unknown.
    Version(u8),
    /// The sender has a secret and this node has none.
    SecretMissing,
    /// This node has a secret and the sender has none.
    SecretUnused,
    /// It was sealed with another secret, corrupted or forged.
    Forged,
    /// The checksum does not match.
    Checksum,
}

/// Seals and opens datagrams.
pub(crate) struct Sealer {
    /// `None` if there is no secret, in which case datagrams only carry a checksum.
    key: Option<LessSafeKey>,
}

impl Sealer {
    /// Derives the key from the secret. The same secret gives the same key on every node.
    pub(crate) fn new(secret: Option<&[u8]>) -> Sealer {
        Sealer { key: secret.map(derive_key) }
    }

    /// Replaces the contents of `out` with the datagram for `plain`. On an error, `out` is empty.
    pub(crate) fn seal(&self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), TooLong> {
        out.clear();
        if plain.len() > PLAIN_BYTES_MAX {
            return Err(TooLong { bytes: plain.len() });
        }
        let Some(key) = &self.key else {
            out.push(CHECKED);
            out.extend_from_slice(plain);
            out.extend_from_slice(&crc32c(out).to_le_bytes());
            return Ok(());
        };
        let nonce: [u8; NONCE_LEN] = rand::random();
        out.push(SEALED);
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(plain);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = key
            .seal_in_place_separate_tag(nonce, Aad::from([SEALED]), &mut out[start..])
            .expect("a message that fits a datagram is far below the cipher's limit");
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Verifies a datagram, decrypts it in place and returns the message. On an error, the contents
    /// of `datagram` are unspecified.
    pub(crate) fn open<'a>(&self, datagram: &'a mut [u8]) -> Result<&'a [u8], NotSealed> {
        let bytes = datagram.len();
        if bytes > SEALED_BYTES_MAX {
            return Err(NotSealed::Length(bytes));
        }
        let version = *datagram.first().ok_or(NotSealed::Length(bytes))?;
        match (version, &self.key) {
            (SEALED, Some(key)) => open_sealed(key, &mut datagram[1..]),
            (CHECKED, None) => open_checked(datagram),
            (SEALED, None) => Err(NotSealed::SecretMissing),
            (CHECKED, Some(_)) => Err(NotSealed::SecretUnused),
            _ => Err(NotSealed::Version(version)),
        }
    }
}

/// Decrypts a datagram. `rest` is everything after the version byte.
fn open_sealed<'a>(key: &LessSafeKey, rest: &'a mut [u8]) -> Result<&'a [u8], NotSealed> {
    let bytes = 1 + rest.len();
    let (nonce, ciphertext) =
        rest.split_first_chunk_mut::<NONCE_LEN>().ok_or(NotSealed::Length(bytes))?;
    if ciphertext.len() < TAG_BYTES {
        return Err(NotSealed::Length(bytes));
    }
    let nonce = Nonce::assume_unique_for_key(*nonce);
    match key.open_in_place(nonce, Aad::from([SEALED]), ciphertext) {
        Ok(plain) => Ok(plain),
        Err(ring::error::Unspecified) => Err(NotSealed::Forged),
    }
}

fn open_checked(datagram: &[u8]) -> Result<&[u8], NotSealed> {
    let short = NotSealed::Length(datagram.len());
    let (covered, crc) = datagram.split_last_chunk::<CRC_BYTES>().ok_or(short)?;
    let (_, plain) = covered.split_first().ok_or(short)?;
    if crc32c(covered) != u32::from_le_bytes(*crc) {
        return Err(NotSealed::Checksum);
    }
    Ok(plain)
}

fn derive_key(secret: &[u8]) -> LessSafeKey {
    let pseudo_random = Salt::new(HKDF_SHA256, &[]).extract(secret);
    let key = pseudo_random
        .expand(&[KEY_INFO], &CHACHA20_POLY1305)
        .expect("a key is shorter than what HKDF can give");
    LessSafeKey::new(UnboundKey::from(key))
}

/// CRC-32C (Castagnoli), as in the log's files.
fn crc32c(bytes: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: Option<&[u8]> = Some(b"a secret that all nodes know");
    const MODES: [Option<&[u8]>; 2] = [SECRET, None];

    fn sealed(secret: Option<&[u8]>, plain: &[u8]) -> Vec<u8> {
        let mut out = b"left over".to_vec();
        Sealer::new(secret).seal(plain, &mut out).expect("it fits");
        out
    }

    fn opened(secret: Option<&[u8]>, datagram: &[u8]) -> Result<Vec<u8>, NotSealed> {
        Sealer::new(secret).open(&mut datagram.to_vec()).map(<[u8]>::to_vec)
    }

    #[test]
    fn a_message_comes_back_from_another_sealer_with_the_same_secret() {
        for secret in MODES {
            for plain in [&b""[..], b"x", &[7; 1400], &vec![0; PLAIN_BYTES_MAX]] {
                let datagram = sealed(secret, plain);
                assert!(datagram.len() <= SEALED_BYTES_MAX);
                assert_eq!(opened(secret, &datagram).as_deref(), Ok(plain));
            }
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        for secret in MODES {
            let mut datagram = sealed(secret, b"renew epoch 7, sent at 1234");
            for bit in 0..datagram.len() * 8 {
                datagram[bit / 8] ^= 1 << (bit % 8);
                assert!(opened(secret, &datagram).is_err(), "bit {bit}");
                datagram[bit / 8] ^= 1 << (bit % 8);
            }
            assert!(opened(secret, &datagram).is_ok());
        }
    }

    #[test]
    fn every_truncated_or_prolonged_datagram_is_noticed() {
        for secret in MODES {
            let mut datagram = sealed(secret, b"renew epoch 7, sent at 1234");
            for bytes in 0..datagram.len() {
                assert!(opened(secret, &datagram[..bytes]).is_err(), "{bytes} bytes");
            }
            datagram.push(0);
            assert!(opened(secret, &datagram).is_err());
        }
    }

    #[test]
    fn a_short_datagram_is_a_length_error() {
        for secret in MODES {
            assert_eq!(opened(secret, b""), Err(NotSealed::Length(0)));
        }
        assert_eq!(opened(SECRET, &[SEALED; SEAL_BYTES - 1]), Err(NotSealed::Length(28)));
        assert_eq!(opened(SECRET, &[SEALED; SEAL_BYTES]), Err(NotSealed::Forged));
        assert_eq!(opened(None, &[CHECKED; CRC_BYTES]), Err(NotSealed::Length(4)));
        assert_eq!(opened(None, &[CHECKED; CRC_BYTES + 1]), Err(NotSealed::Checksum));
    }

    #[test]
    fn another_secret_opens_nothing() {
        let datagram = sealed(SECRET, b"revoke");
        for other in [&b""[..], b"a secret that all nodes knoW"] {
            assert_eq!(opened(Some(other), &datagram), Err(NotSealed::Forged));
        }
    }

    #[test]
    fn nodes_with_and_without_a_secret_reject_each_other() {
        assert_eq!(opened(None, &sealed(SECRET, b"a")), Err(NotSealed::SecretMissing));
        assert_eq!(opened(SECRET, &sealed(None, b"a")), Err(NotSealed::SecretUnused));
    }

    #[test]
    fn a_datagram_replayed_under_another_version_is_refused() {
        for secret in MODES {
            let mut datagram = sealed(secret, b"grant");
            for version in (0..=u8::MAX).filter(|version| ![SEALED, CHECKED].contains(version)) {
                datagram[0] = version;
                assert_eq!(opened(secret, &datagram), Err(NotSealed::Version(version)));
            }
        }
        let mut checked = sealed(SECRET, b"grant");
        checked[0] = CHECKED;
        assert_eq!(opened(None, &checked), Err(NotSealed::Checksum));
    }

    #[test]
    fn the_version_is_part_of_what_is_authenticated() {
        let key = derive_key(b"secret");
        let nonce = [9; NONCE_LEN];
        let mut body = b"grant".to_vec();
        let once = Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(once, Aad::from([SEALED + 2]), &mut body).expect("sealed");
        let datagram = [&[SEALED], &nonce[..], &body].concat();
        assert_eq!(opened(Some(b"secret"), &datagram), Err(NotSealed::Forged));
    }

    #[test]
    fn the_key_is_that_of_the_rfc() {
        // HKDF computed directly with HMAC-SHA256: extract with a salt of zeros, then expand with
        // the context string and the byte 1.
        let hmac = |key: &[u8], text: &[u8]| {
            let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key);
            ring::hmac::sign(&key, text)
        };
        let extracted = hmac(&[0; 32], b"secret");
        let expanded = hmac(extracted.as_ref(), &[KEY_INFO, &[1]].concat());
        let key = UnboundKey::new(&CHACHA20_POLY1305, expanded.as_ref()).expect("32 bytes");
        let mut body = b"grant".to_vec();
        let nonce = [3; NONCE_LEN];
        let once = Nonce::assume_unique_for_key(nonce);
        LessSafeKey::new(key)
            .seal_in_place_append_tag(once, Aad::from([SEALED]), &mut body)
            .expect("sealed");
        let datagram = [&[SEALED], &nonce[..], &body].concat();
        assert_eq!(opened(Some(b"secret"), &datagram).as_deref(), Ok(&b"grant"[..]));
    }

    #[test]
    fn a_nonce_is_not_used_twice() {
        let sealer = Sealer::new(SECRET);
        let mut out = Vec::new();
        let mut nonces = trefoil_clock::SortedSet::new();
        for _ in 0..1000 {
            sealer.seal(b"the same", &mut out).expect("it fits");
            assert!(nonces.insert(out[1..=NONCE_LEN].to_vec()));
        }
    }

    #[test]
    fn an_oversized_message_is_neither_sealed_nor_opened() {
        for secret in MODES {
            let mut out = b"left over".to_vec();
            let plain = vec![0; PLAIN_BYTES_MAX + 1];
            let refused = Sealer::new(secret).seal(&plain, &mut out);
            assert_eq!(refused, Err(TooLong { bytes: PLAIN_BYTES_MAX + 1 }));
            assert!(out.is_empty());
            let long = vec![SEALED; SEALED_BYTES_MAX + 1];
            assert_eq!(opened(secret, &long), Err(NotSealed::Length(SEALED_BYTES_MAX + 1)));
        }
    }
}
