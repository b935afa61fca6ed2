//! Reads secrets from files and the environment, which keeps them off the command line.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};

use crate::settings::{Settings, WebSocketSettings};

const SECRET_BYTES_MAX: usize = 4_096;
const SECRET: &str = "peer-secret";
const ALTERNATE: &str = "peer-secret-alternate";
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
    #[error("peer-secret-alternate needs peer-secret")]
    AlternateAlone,
    /// The secret from the file or the variable is too short.
    #[error("invalid websocket-secret: {0}")]
    Weak(&'static str),
}

impl Settings {
    /// `peer-secret` and then its alternate, as far as they are set.
    #[must_use]
    pub fn peer_secrets(&self) -> Vec<Vec<u8>> {
        let both = [&self.replication.peer_secret, &self.replication.peer_secret_alternate];
        both.into_iter().map(value_of).take_while(|secret| !secret.is_empty()).collect()
    }

    /// Whether every TCP client of the Redis protocol needs a certificate.
    #[must_use]
    pub fn requires_certificates(&self) -> bool {
        self.port.load(Relaxed) == 0
            && self.tls_port.load(Relaxed) != 0
            && self.tls_auth_clients.load(Relaxed) == AUTH_YES
    }

    /// Whether Redis clients can connect only through the Unix socket.
    #[must_use]
    pub fn is_unix_only(&self) -> bool {
        self.port.load(Relaxed) == 0
            && self.tls_port.load(Relaxed) == 0
            && !value_of(&self.process.unixsocket).is_empty()
    }
}

/// Sets each secret parameter from its file or, if neither is given, from its variable.
pub fn load(
    settings: &Settings,
    environment: impl Fn(&'static str) -> Option<OsString>,
) -> Result<(), SecretError> {
    let Settings { network, replication, websocket, .. } = settings;
    let secrets = [
        (SECRET, &replication.peer_secret, &network.peer_secret_file, "TREFOIL_PEER_SECRET"),
        ("requirepass", &settings.requirepass, &network.requirepass_file, "TREFOIL_REQUIREPASS"),
        ("masterauth", &replication.masterauth, &network.masterauth_file, "TREFOIL_MASTERAUTH"),
        (
            "websocket-secret",
            &websocket.secrets,
            &websocket.secret_file,
            "TREFOIL_WEBSOCKET_SECRET",
        ),
    ];
    let (mut loaded, mut warnings) = (Vec::new(), Vec::new());
    for (name, value, file, variable) in secrets {
        let secret = match (settings.is_given(name), path_in(file), environment(variable)) {
            (true, Some(_), _) => return Err(SecretError::Ambiguous(name)),
            (false, Some(path), _) => read(name, path)?,
            (false, None, Some(text)) if text.is_empty() => {
                return Err(SecretError::EmptyVariable(variable));
            }
            (false, None, Some(text)) => text.into_vec(),
            (_, None, _) => continue,
        };
        warnings.extend(warning(name, &secret));
        *value.write().unwrap_or_else(PoisonError::into_inner) = secret;
        settings.note_given(name);
        loaded.push(name);
    }
    if let Some(path) = path_in(&network.peer_secret_alternate_file) {
        if settings.is_given(ALTERNATE) {
            return Err(SecretError::Ambiguous(ALTERNATE));
        }
        let secret = read(ALTERNATE, path)?;
        warnings.extend(warning(ALTERNATE, &secret));
        *replication.peer_secret_alternate.write().unwrap_or_else(PoisonError::into_inner) = secret;
        loaded.push(ALTERNATE);
    }
    if settings.peer_secrets().is_empty()
        && !value_of(&replication.peer_secret_alternate).is_empty()
    {
        return Err(SecretError::AlternateAlone);
    }
    WebSocketSettings::check_secrets(&value_of(&websocket.secrets)).map_err(SecretError::Weak)?;
    network.external_secrets.get_or_init(|| loaded);
    network.secret_warnings.get_or_init(|| warnings);
    Ok(())
}

/// Whether a peer secret comes from a file, which [`reload_peer_secrets`] reads.
#[must_use]
pub fn has_peer_secret_files(settings: &Settings) -> bool {
    let files = [&settings.network.peer_secret_file, &settings.network.peer_secret_alternate_file];
    !settings.peer_secrets().is_empty() && files.into_iter().any(|it| path_in(it).is_some())
}

/// Reads the files of the peer secrets again, and returns warnings about their contents.
///
/// # Errors
/// A file cannot be read. Both secrets then stay as they were.
pub fn reload_peer_secrets(settings: &Settings) -> Result<Vec<String>, SecretError> {
    let Settings { network, replication, .. } = settings;
    let mut changes = Vec::new();
    for (name, value, file) in [
        (ALTERNATE, &replication.peer_secret_alternate, &network.peer_secret_alternate_file),
        (SECRET, &replication.peer_secret, &network.peer_secret_file),
    ] {
        changes.extend(
            path_in(file).map(|it| read(name, it)).transpose()?.map(|it| (name, value, it)),
        );
    }
    let mut warnings = Vec::new();
    for (name, value, secret) in changes {
        warnings.extend(warning(name, &secret));
        *value.write().unwrap_or_else(PoisonError::into_inner) = secret;
    }
    Ok(warnings)
}

/// Refuses a change of a running node's peer secrets that could not take effect or would not last.
/// Returns the parameter and the reason.
pub(crate) fn check_change<'p>(
    settings: &Settings,
    pairs: &[(&'p [u8], &[u8])],
) -> Result<(), (&'p [u8], &'static str)> {
    for &(name, value) in pairs {
        let is_named = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
        let Some(known) = [SECRET, ALTERNATE].into_iter().find(is_named) else { continue };
        if settings.peer_secrets().is_empty() || (known == SECRET && value.is_empty()) {
            return Err((name, "turning peer-secret on or off needs a restart of all nodes"));
        }
        if settings.network.is_external_secret(known) {
            let reason = "it comes from a file or the environment; change the file and send SIGHUP, \
                          or change the variable and restart";
            return Err((name, reason));
        }
    }
    Ok(())
}

/// Spaces are part of a secret, but are rarely meant to be, and are hard to see.
fn warning(name: &str, secret: &[u8]) -> Option<String> {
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

/// Reads a secret's file. Only that of the alternate secret may be missing or empty.
fn read(name: &'static str, path: PathBuf) -> Result<Vec<u8>, SecretError> {
    let error = match read_file(&path) {
        Ok(secret) if name == ALTERNATE || !secret.is_empty() => return Ok(secret),
        Ok(_) => io::Error::other("it is empty"),
        Err(error) if name == ALTERNATE && error.kind() == io::ErrorKind::NotFound => {
            return Ok(Vec::new());
        }
        Err(error) => error,
    };
    Err(SecretError::File(name, path, error))
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut secret = Vec::new();
    File::open(path)?.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut secret)?;
    if secret.len() > SECRET_BYTES_MAX {
        return Err(io::Error::other(format!("it is longer than {SECRET_BYTES_MAX} bytes")));
    }
    while secret.pop_if(|byte| matches!(byte, b'\n' | b'\r')).is_some() {}
    Ok(secret)
}
