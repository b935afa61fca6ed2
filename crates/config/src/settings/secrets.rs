//! Reads secrets from files and the environment, which keeps them off the command line.

mod files;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};

use crate::settings::{Settings, WebSocketSettings};
pub use files::SecretFiles;

/// The value of a secret parameter. The thread that reloads its file shares it.
pub type Secret = Arc<RwLock<Vec<u8>>>;

const SECRET_BYTES_MAX: usize = 4_096;
const SECRET: &str = "peer-secret";
const ALTERNATE: &str = "peer-secret-alternate";
const PASSWORD: &str = "requirepass";
const ALTERNATE_PASSWORD: &str = "requirepass-alternate";
const WEBSOCKET: &str = "websocket-secret";
/// `tls-auth-clients yes`.
const AUTH_YES: u8 = 1;

/// A secret could not be loaded. The node must not start without it.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The parameter has two sources.
    #[error("{0} and {0}-file are both set; remove one")]
    Ambiguous(&'static str),
    /// The file is missing, unreadable, empty or too long.
    #[error("cannot read {0}-file {1}: {2}")]
    File(&'static str, PathBuf, io::Error),
    /// The variable is empty, which would turn authentication off unnoticed.
    #[error("{0} is empty; give it a value or unset it")]
    EmptyVariable(&'static str),
    /// The alternate secret would have no effect.
    #[error("{0}-alternate needs {0}")]
    AlternateAlone(&'static str),
    /// The secret from the file or the variable is too short.
    #[error("invalid websocket-secret: {0}")]
    Weak(&'static str),
}

/// A handle on a secret and its alternate, which follows their changes.
pub struct SecretPair {
    lock: Arc<RwLock<()>>,
    values: [Secret; 2],
}

impl SecretPair {
    /// The secret and then its alternate, as far as they are set.
    #[must_use]
    pub fn get(&self) -> Vec<Vec<u8>> {
        read_pair(&self.lock, self.values.each_ref())
    }
}

fn read_pair(lock: &RwLock<()>, values: [&Secret; 2]) -> Vec<Vec<u8>> {
    let _unchanged = lock.read().unwrap_or_else(PoisonError::into_inner);
    values.into_iter().map(|it| value_of(it)).take_while(|secret| !secret.is_empty()).collect()
}

/// Removes the line breaks that editors and `echo` add to a secret.
#[must_use]
pub fn without_final_newlines(mut secret: &[u8]) -> &[u8] {
    while let [rest @ .., b'\n' | b'\r'] = secret {
        secret = rest;
    }
    secret
}

impl Settings {
    /// `peer-secret` and then its alternate, as far as they are set.
    #[must_use]
    pub fn peer_secrets(&self) -> Vec<Vec<u8>> {
        self.peer_secret_pair().get()
    }

    /// A handle on `peer-secret` and its alternate.
    #[must_use]
    pub fn peer_secret_pair(&self) -> SecretPair {
        let both = [&self.replication.peer_secret, &self.replication.peer_secret_alternate];
        SecretPair { lock: Arc::clone(&self.network.secrets_lock), values: both.map(Arc::clone) }
    }

    /// The distinct passwords of the default user: `requirepass`, its alternate, and both without
    /// final line breaks. There are none without `requirepass`.
    #[must_use]
    pub fn passwords(&self) -> Vec<Vec<u8>> {
        let both = [&self.requirepass, &self.network.requirepass_alternate];
        let mut passwords = read_pair(&self.network.secrets_lock, both);
        passwords.dedup();
        for at in 0..passwords.len() {
            let short = without_final_newlines(&passwords[at]);
            if !short.is_empty() && passwords.iter().all(|it| it != short) {
                passwords.push(short.to_vec());
            }
        }
        passwords
    }

    /// Whether every TCP client of the Redis protocol needs TLS.
    #[must_use]
    pub fn is_tls_only(&self) -> bool {
        self.port.load(Relaxed) == 0 && self.tls_port.load(Relaxed) != 0
    }

    /// Whether every TCP client of the Redis protocol needs a certificate.
    #[must_use]
    pub fn requires_certificates(&self) -> bool {
        self.is_tls_only() && self.tls_auth_clients.load(Relaxed) == AUTH_YES
    }

    /// Whether Redis clients can connect only through the Unix socket.
    #[must_use]
    pub fn is_unix_only(&self) -> bool {
        self.port.load(Relaxed) == 0
            && self.tls_port.load(Relaxed) == 0
            && !value_of(&self.process.unixsocket).is_empty()
    }
}

/// A parameter that can come from a file.
struct Source<'s> {
    name: &'static str,
    value: &'s Secret,
    path: Option<PathBuf>,
    /// The variable that applies if neither the parameter nor its file is set.
    fallback: Option<&'static str>,
}

fn sources(settings: &Settings) -> [Source<'_>; 6] {
    let Settings { network, replication, websocket, requirepass, .. } = settings;
    [
        (SECRET, &replication.peer_secret, &network.peer_secret_file, Some("TREFOIL_PEER_SECRET")),
        (ALTERNATE, &replication.peer_secret_alternate, &network.peer_secret_alternate_file, None),
        (PASSWORD, requirepass, &network.requirepass_file, Some("TREFOIL_REQUIREPASS")),
        (
            ALTERNATE_PASSWORD,
            &network.requirepass_alternate,
            &network.requirepass_alternate_file,
            None,
        ),
        (
            "masterauth",
            &replication.masterauth,
            &network.masterauth_file,
            Some("TREFOIL_MASTERAUTH"),
        ),
        (WEBSOCKET, &websocket.secrets, &websocket.secret_file, Some("TREFOIL_WEBSOCKET_SECRET")),
    ]
    .map(|(name, value, file, fallback)| Source { name, value, path: path_in(file), fallback })
}

/// Sets each secret parameter from its file or, if neither is given, from its variable.
pub fn load(
    settings: &Settings,
    environment: impl Fn(&'static str) -> Option<OsString>,
) -> Result<(), SecretError> {
    let Settings { network, replication, websocket, .. } = settings;
    let (mut loaded, mut warnings) = (Vec::new(), Vec::new());
    for Source { name, value, path, fallback } in sources(settings) {
        let variable = fallback.and_then(|name| Some((name, environment(name)?)));
        let secret = match (settings.is_given(name), path, variable) {
            (true, Some(_), _) => return Err(SecretError::Ambiguous(name)),
            (false, Some(path), _) => read(name, &path)?,
            (false, None, Some((variable, text))) if text.is_empty() => {
                return Err(SecretError::EmptyVariable(variable));
            }
            (false, None, Some((_, text))) => text.into_vec(),
            (_, None, _) => continue,
        };
        warnings.extend(warning(name, &secret));
        *value.write().unwrap_or_else(PoisonError::into_inner) = secret;
        settings.note_given(name);
        loaded.push(name);
    }
    for (name, secret, alternate) in [
        (SECRET, &replication.peer_secret, &replication.peer_secret_alternate),
        (PASSWORD, &settings.requirepass, &network.requirepass_alternate),
    ] {
        if value_of(secret).is_empty() && !value_of(alternate).is_empty() {
            return Err(SecretError::AlternateAlone(name));
        }
    }
    WebSocketSettings::check_secrets(&value_of(&websocket.secrets)).map_err(SecretError::Weak)?;
    network.external_secrets.get_or_init(|| loaded);
    network.secret_warnings.get_or_init(|| warnings);
    Ok(())
}

/// Refuses a change of a running node's credentials that could not take effect or would not last.
/// Returns the parameter and the reason.
pub(crate) fn check_change<'p>(
    settings: &Settings,
    pairs: &[(&'p [u8], &[u8])],
) -> Result<(), (&'p [u8], &'static str)> {
    let is_set_after = |known: &str, now: &RwLock<Vec<u8>>| {
        let given = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        given.map_or_else(|| !value_of(now).is_empty(), |(_, value)| !value.is_empty())
    };
    let has_peer_tls = !value_of(&settings.replication.peer_tls_cert_file).is_empty();
    for &(name, value) in pairs {
        let is_named = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
        if name.to_ascii_lowercase().starts_with(b"peer-tls-") && value.is_empty() == has_peer_tls {
            return Err((name, "turning peer TLS on or off needs a restart of all nodes"));
        }
        if [PASSWORD, ALTERNATE_PASSWORD].iter().any(is_named)
            && is_set_after(ALTERNATE_PASSWORD, &settings.network.requirepass_alternate)
            && !is_set_after(PASSWORD, &settings.requirepass)
        {
            return Err((name, "requirepass-alternate needs requirepass"));
        }
        let Some(known) = [SECRET, ALTERNATE].into_iter().find(is_named) else { continue };
        if settings.peer_secrets().is_empty() || (known == SECRET && value.is_empty()) {
            return Err((name, "turning peer-secret on or off needs a restart of all nodes"));
        }
        if settings.network.is_external_secret(known) {
            let reason = "it comes from a file or the environment; change the file, which takes \
                          effect without SIGHUP, or change the variable and restart";
            return Err((name, reason));
        }
    }
    Ok(())
}

/// Spaces are part of a secret, but are rarely meant to be, and are hard to see.
fn warning(name: &str, secret: &[u8]) -> Option<String> {
    let is_password = matches!(name, PASSWORD | "masterauth");
    let secret = if is_password { without_final_newlines(secret) } else { secret };
    let problem = match secret {
        [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] => "starts with a byte order mark",
        _ if secret.trim_ascii() != secret => "starts or ends with white space",
        _ => return None,
    };
    Some(format!(
        "the value of {name} {problem}, which counts as part of it; remove that unless it is intended"
    ))
}

fn value_of(setting: &RwLock<Vec<u8>>) -> Vec<u8> {
    setting.read().unwrap_or_else(PoisonError::into_inner).clone()
}

fn path_in(setting: &RwLock<Vec<u8>>) -> Option<PathBuf> {
    Some(value_of(setting)).filter(|it| !it.is_empty()).map(|it| OsString::from_vec(it).into())
}

/// Reads the file of the secret called `name`. Only that of an alternate may be missing or empty.
pub fn read(name: &'static str, path: &Path) -> Result<Vec<u8>, SecretError> {
    let mut content = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut content));
    parse(name, path, read.map(|_| &content[..]))
}

fn parse(
    name: &'static str,
    path: &Path,
    content: io::Result<&[u8]>,
) -> Result<Vec<u8>, SecretError> {
    let is_optional = matches!(name, ALTERNATE | ALTERNATE_PASSWORD);
    let error = match content {
        Ok(content) if content.len() > SECRET_BYTES_MAX => {
            io::Error::other(format!("it is longer than {SECRET_BYTES_MAX} bytes"))
        }
        Ok(content) => match without_final_newlines(content) {
            [] if !is_optional => io::Error::other("it is empty"),
            secret => return Ok(secret.to_vec()),
        },
        Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => {
            return Ok(Vec::new());
        }
        Err(error) => error,
    };
    Err(SecretError::File(name, path.to_owned(), error))
}
