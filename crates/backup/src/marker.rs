//! Small JSON files that several processes change with conditional writes.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};
use crate::location::{ATTEMPTS_MAX, Location, Version};

/// A marker file as it was read.
pub(crate) struct Marker<T> {
    name: String,
    /// None: the file is missing or damaged.
    pub(crate) value: Option<T>,
    /// None: the file is missing.
    version: Option<Version>,
    is_truncated: bool,
}

impl<T: Serialize + DeserializeOwned> Marker<T> {
    pub(crate) fn read(location: &Location, name: String) -> Result<Marker<T>> {
        let version = location.read_version(&name)?;
        let decode = |version| {
            let content = location.open_version(&name, version)?;
            serde_json::from_slice(&content).map_err(|_| Error::Damaged(name.clone()))
        };
        let (value, is_truncated) = match version.as_ref().map(decode).transpose() {
            Ok(value) => (value, false),
            Err(Error::Damaged(_)) => (None, false),
            Err(Error::Truncated(_)) => (None, true),
            Err(error) => return Err(error),
        };
        Ok(Marker { name, value, version, is_truncated })
    }

    /// Fails if the file exists but has no valid content.
    pub(crate) fn check(&self) -> Result<()> {
        match (&self.value, &self.version) {
            (None, Some(_)) if self.is_truncated => Err(Error::Truncated(self.name.clone())),
            (None, Some(_)) => Err(Error::Damaged(self.name.clone())),
            _ => Ok(()),
        }
    }

    /// Replaces the file unless it has changed since it was read. Returns whether it did.
    pub(crate) fn replace(self, location: &Location, value: &T) -> Result<bool> {
        let json = serde_json::to_vec(value).expect("a marker is valid JSON");
        location.write_if(&self.name, &json, self.version.as_ref())
    }

    /// Changes the file atomically. `change` returns None to leave it as it is.
    pub(crate) fn update(
        location: &Location,
        name: &str,
        mut change: impl FnMut(&Marker<T>) -> Result<Option<T>>,
    ) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let marker = Marker::read(location, name.into())?;
            let Some(value) = change(&marker)? else { return Ok(()) };
            if marker.replace(location, &value)? {
                return Ok(());
            }
        }
        Err(Error::Contended(name.into()))
    }
}
