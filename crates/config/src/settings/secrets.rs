//! Reads secrets from files and the environment, which keeps them off the command line.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use crate::settings::Settings;

const SECRET_BYTES_MAX: usize = 4_096;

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
}

/// Sets each secret parameter from its file or, if neither is given, from its variable.
pub fn load(
    settings: &Settings,
    environment: impl Fn(&'static str) -> Option<OsString>,
) -> Result<(), SecretError> {
    let Settings { network, replication, .. } = settings;
    let secrets = [
        ("peer-secret", &replication.peer_secret, &network.peer_secret_file, "TREFOIL_PEER_SECRET"),
        ("requirepass", &settings.requirepass, &network.requirepass_file, "TREFOIL_REQUIREPASS"),
        ("masterauth", &replication.masterauth, &network.masterauth_file, "TREFOIL_MASTERAUTH"),
    ];
    let mut loaded = Vec::new();
    for (name, value, file, variable) in secrets {
        let file = file.read().unwrap_or_else(PoisonError::into_inner).clone();
        let path = (!file.is_empty()).then(|| PathBuf::from(OsString::from_vec(file)));
        let secret = match (settings.is_given(name), path, environment(variable)) {
            (true, Some(_), _) => return Err(SecretError::Ambiguous(name)),
            (false, Some(path), _) => {
                read(&path).map_err(|it| SecretError::File(name, path, it))?
            }
            (false, None, Some(text)) if text.is_empty() => {
                return Err(SecretError::EmptyVariable(variable));
            }
            (false, None, Some(text)) => text.into_vec(),
            (_, None, _) => continue,
        };
        *value.write().unwrap_or_else(PoisonError::into_inner) = secret;
        settings.note_given(name);
        loaded.push(name);
    }
    network.external_secrets.get_or_init(|| loaded);
    Ok(())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut secret = Vec::new();
    File::open(path)?.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut secret)?;
    if secret.len() > SECRET_BYTES_MAX {
        return Err(io::Error::other(format!("it is longer than {SECRET_BYTES_MAX} bytes")));
    }
    while secret.pop_if(|byte| matches!(byte, b'\n' | b'\r')).is_some() {}
    if secret.is_empty() {
        return Err(io::Error::other("it is empty"));
    }
    Ok(secret)
}
