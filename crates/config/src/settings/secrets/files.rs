//! Gives a running process the new contents of its secret files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use super::{
    ALTERNATE, ALTERNATE_PASSWORD, PASSWORD, SECRET, Secret, SecretError, WEBSOCKET, parse,
    sources, value_of, warning,
};
use crate::settings::{Settings, WebSocketSettings};

const GROUPS: [(&str, &[&str]); 3] = [
    ("peer secrets", &[SECRET, ALTERNATE]),
    ("passwords", &[PASSWORD, ALTERNATE_PASSWORD, "masterauth"]),
    ("WebSocket secrets", &[WEBSOCKET]),
];

/// Files whose secrets change together or not at all.
pub struct SecretFiles {
    /// What the log calls them.
    pub label: &'static str,
    lock: Arc<RwLock<()>>,
    files: Vec<SecretFile>,
}

struct SecretFile {
    name: &'static str,
    path: PathBuf,
    value: Secret,
    /// The secret that the file had last. CONFIG SET may have replaced `value` since.
    loaded: RwLock<Vec<u8>>,
}

impl SecretFiles {
    /// The files that [`super::load`] has read, except for pipes, which can be read only once.
    #[must_use]
    pub fn of(settings: &Settings) -> Vec<SecretFiles> {
        let groups = GROUPS.into_iter().map(|(label, names)| {
            let members = sources(settings).into_iter().filter(|it| names.contains(&it.name));
            let files = members.filter_map(|it| {
                let path = it.path.filter(|path| path.is_file() || !path.exists())?;
                let loaded = RwLock::new(value_of(it.value));
                Some(SecretFile { name: it.name, path, value: Arc::clone(it.value), loaded })
            });
            let lock = Arc::clone(&settings.network.secrets_lock);
            SecretFiles { label, lock, files: files.collect() }
        });
        groups.filter(|group| !group.files.is_empty()).collect()
    }

    /// The name of each secret, and the path of its file.
    pub fn paths(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        self.files.iter().map(|file| (file.name, file.path.as_path()))
    }

    /// Extracts the secrets from the contents of [`SecretFiles::paths`].
    pub fn parse<'c>(
        &self,
        contents: impl Iterator<Item = io::Result<&'c [u8]>>,
    ) -> Result<Vec<Vec<u8>>, SecretError> {
        let secrets = self.paths().zip(contents).map(|((name, path), content)| {
            let secret = parse(name, path, content)?;
            match name {
                WEBSOCKET => WebSocketSettings::check_secrets(&secret).map_err(SecretError::Weak),
                _ => Ok(secret),
            }
        });
        secrets.collect()
    }

    /// Stores the parsed secrets whose files have changed, and returns warnings about them.
    #[must_use]
    pub fn store(&self, secrets: Vec<Vec<u8>>) -> Vec<String> {
        let _together = self.lock.write().unwrap_or_else(PoisonError::into_inner);
        let mut warnings = Vec::new();
        for (file, secret) in self.files.iter().zip(secrets) {
            let mut loaded = file.loaded.write().unwrap_or_else(PoisonError::into_inner);
            if *loaded != secret {
                warnings.extend(warning(file.name, &secret));
                loaded.clone_from(&secret);
                *file.value.write().unwrap_or_else(PoisonError::into_inner) = secret;
            }
        }
        warnings
    }

    /// Whether the alternate secret is set, if the group has a file for one.
    #[must_use]
    pub fn has_alternate(&self) -> Option<bool> {
        let file =
            self.files.iter().find(|it| matches!(it.name, ALTERNATE | ALTERNATE_PASSWORD))?;
        Some(!value_of(&file.value).is_empty())
    }
}
