//! The key file, and the authenticated encryption of a file's content.
//!
//! Each file is encrypted with AES-256-GCM under a key of its own, which HKDF-SHA256 derives from a
//! master key and a random salt. A key therefore encrypts one message, and the nonce can be
//! constant.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::error::{Error, KeyProblem, Result};

const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 32;
/// The key id and the salt, which precede the ciphertext.
pub(crate) const PREFIX_BYTES: usize = ID_BYTES + SALT_BYTES;
pub(crate) const TAG_BYTES: usize = 16;
const KEY_FILE_BYTES_MAX: u64 = 64 << 10;
/// The line of a key file that stands for files without encryption.
const UNENCRYPTED: &str = "unencrypted";

/// A master key.
#[derive(Clone)]
pub(crate) struct Key {
    secret: [u8; KEY_BYTES],
    /// Names the key in files and messages without revealing it.
    id: [u8; ID_BYTES],
}

/// The entries of a key file. The default stands for no key file.
#[derive(Clone)]
pub struct Keys {
    /// Never empty. New files are written with the first entry. None: without encryption.
    entries: Vec<Option<Key>>,
}

impl Default for Keys {
    fn default() -> Keys {
        Keys { entries: vec![None] }
    }
}

impl Keys {
    /// Reads a key file.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The error never quotes it.
    pub fn load(path: &Path) -> Result<Keys> {
        let failed = |cause: String| Error::KeyFile { path: path.into(), cause };
        let mut text = Vec::new();
        File::open(path)
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut text))
            .map_err(|error| failed(error.to_string()))?;
        if text.len() as u64 > KEY_FILE_BYTES_MAX {
            return Err(failed(format!("it is longer than {KEY_FILE_BYTES_MAX} bytes")));
        }
        Keys::parse(&String::from_utf8_lossy(&text)).map_err(failed)
    }

    /// Parses the content of a key file.
    ///
    /// # Errors
    /// A line is invalid, or there is no key.
    pub fn parse(text: &str) -> std::result::Result<Keys, String> {
        const ADVICE: &str = "create a key with `openssl rand -hex 32`";
        let mut entries = Vec::new();
        for (index, line) in text.lines().enumerate() {
            match line.split('#').next().unwrap_or_default().trim() {
                "" => {}
                UNENCRYPTED => entries.push(None),
                digits => entries.push(Some(Key::parse(digits).ok_or_else(|| {
                    format!("line {} is not 64 hexadecimal digits; {ADVICE}", index + 1)
                })?)),
            }
        }
        if !entries.iter().any(Option::is_some) {
            return Err(format!("it has no key; {ADVICE}"));
        }
        Ok(Keys { entries })
    }

    /// The id of the key that encrypts new files, if they are encrypted.
    #[must_use]
    pub fn current_id(&self) -> Option<String> {
        self.current().map(|key| format_id(key.id))
    }

    pub(crate) fn current(&self) -> Option<&Key> {
        self.entries[0].as_ref()
    }

    /// Anyone who can write to a location can forge an unencrypted file, so a key file must opt in.
    pub(crate) fn accepts_unencrypted(&self) -> bool {
        self.entries.iter().any(Option::is_none)
    }

    /// Finds the key that a file's prefix names.
    pub(crate) fn find(
        &self,
        prefix: &[u8; PREFIX_BYTES],
    ) -> std::result::Result<&Key, KeyProblem> {
        let id = std::array::from_fn(|at| prefix[at]);
        let mut keys = self.entries.iter().flatten().peekable();
        if keys.peek().is_none() {
            return Err(KeyProblem::NoKeyFile(format_id(id)));
        }
        keys.find(|key| key.id == id).ok_or_else(|| KeyProblem::UnknownKey(format_id(id)))
    }
}

impl Key {
    fn parse(digits: &str) -> Option<Key> {
        let mut secret = [0; KEY_BYTES];
        hex::decode_to_slice(digits, &mut secret).ok()?;
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), b"trefoil backup key id");
        Some(Key { secret, id: std::array::from_fn(|at| tag.as_ref()[at]) })
    }

    /// Whether a file's prefix names this key.
    pub(crate) fn is_named_by(&self, prefix: &[u8]) -> bool {
        prefix.starts_with(&self.id)
    }

    /// Returns the key's id and a new salt.
    pub(crate) fn new_prefix(&self) -> [u8; PREFIX_BYTES] {
        let mut prefix = [0; PREFIX_BYTES];
        prefix[..ID_BYTES].copy_from_slice(&self.id);
        SystemRandom::new().fill(&mut prefix[ID_BYTES..]).expect("the kernel has random bytes");
        prefix
    }

    /// Encrypts `data` in place, and returns the tag that also covers `context`.
    pub(crate) fn encrypt(
        &self,
        prefix: &[u8; PREFIX_BYTES],
        context: &[u8],
        data: &mut [u8],
    ) -> impl AsRef<[u8]> + use<> {
        self.derive(prefix)
            .seal_in_place_separate_tag(nonce(), Aad::from(context), data)
            .expect("a file is shorter than the 64 GiB that GCM allows")
    }

    /// Decrypts ciphertext and tag in place. None: they or the context were changed.
    pub(crate) fn decrypt<'d>(
        &self,
        prefix: &[u8; PREFIX_BYTES],
        context: &[u8],
        data: &'d mut [u8],
    ) -> Option<&'d mut [u8]> {
        self.derive(prefix).open_in_place(nonce(), Aad::from(context), data).ok()
    }

    fn derive(&self, prefix: &[u8; PREFIX_BYTES]) -> LessSafeKey {
        let extracted = Salt::new(HKDF_SHA256, &prefix[ID_BYTES..]).extract(&self.secret);
        let expanded = extracted.expand(&[b"trefoil backup file"], &AES_256_GCM);
        LessSafeKey::new(UnboundKey::from(expanded.expect("HKDF can produce 32 bytes")))
    }
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

fn format_id(id: [u8; ID_BYTES]) -> String {
    hex::encode(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_encrypts_and_errors_do_not_quote_the_file() {
        let (one, two) = ("1f".repeat(32), "2E".repeat(32));
        let id = |text: &str| Keys::parse(text).unwrap().current_id();
        assert_eq!(id(&format!("# new\r\n\r\n {one} # since May\r\n{two}")), id(&one));
        assert_ne!(id(&one), id(&two));
        assert_eq!(id(&format!("unencrypted\n{one}")), None);
        for text in ["", "unencrypted", &one[1..], &format!("{one}0"), &format!("+{}", &one[1..])] {
            let error = Keys::parse(text).err().expect(text);
            assert!(!error.contains("1f1f"), "{error}");
        }
    }
}
