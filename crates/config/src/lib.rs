//! The configuration: reads and changes parameters by name, as text.
//!
//! [`Settings`] holds the values. The registry defines each parameter's name, syntax and storage. A
//! change of several parameters is atomic: either all are set or none is.

#![forbid(unsafe_code)]

pub mod environment;
pub mod event_classes;
mod file;
mod loader;
pub mod map_history;
mod place;
pub mod region_map;
mod registry;
pub mod settings;
mod shape;
pub mod syntax;
mod unsupported;
pub mod version;

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::glob_match;

use crate::settings::Settings;
pub use file::{RewriteError, rewrite};
pub use loader::Loader;
pub use place::Place;
pub use registry::{Change, FSYNC, POLICIES, PROXY, Parameter, SECTIONS, all, find, is_secret};
pub use registry::{Uniformity, uniform};
pub use shape::{OUTPUT_CLASSES, OutputLimit, SavePoint, Shape, Value, parse_memory};

/// Why a change was rejected. No parameter was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// There is no such parameter.
    #[error("Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    /// The value is invalid, or the parameter cannot be changed at this time.
    #[error("CONFIG SET failed (possibly related to argument '{name}') - {reason}")]
    Refused {
        /// The parameter's name, as the caller gave it.
        name: String,
        /// The reason, in Redis's wording if Redis has the same error.
        reason: String,
    },
}

impl Parameter {
    /// The current value.
    #[must_use]
    pub fn value(&self, settings: &Settings) -> Value {
        self.place.load(self.name, settings).unwrap_or_else(|| self.default_value())
    }

    /// The current value, as text.
    #[must_use]
    pub fn text(&self, settings: &Settings) -> Vec<u8> {
        // Its value stays empty, so that CONFIG REWRITE does not save the fallback.
        if self.name == "availability-zone" {
            return settings.availability_zone();
        }
        self.shape.show(&self.value(settings))
    }

    /// The value for the configuration file: the one in force, unless the environment set it or
    /// it was derived.
    fn saved_value(&self, settings: &Settings) -> Value {
        let value = self.value(settings);
        if self.name == "maxmemory" && !settings.is_given(self.name) {
            return self.default_value();
        }
        let overrides = settings.process.environment.get().map_or(&[][..], |it| &it.overrides);
        let found = overrides.iter().find(|it| it.parameter == self.name && it.after == value);
        found.map_or(value, |it| it.before.clone())
    }

    /// The default value, parsed.
    #[must_use]
    pub fn default_value(&self) -> Value {
        let nothing = Value::OutputLimits(Default::default());
        self.shape.parse(self.default.as_bytes(), &nothing).expect("defaults are good values")
    }

    fn parse(&self, text: &[u8], settings: &Settings) -> Result<Value, String> {
        let value = self.shape.parse(text, &self.value(settings))?;
        match self.place {
            Place::Fixed(reason) if value != self.default_value() => Err(reason.to_string()),
            _ => Ok(value),
        }
    }
}

/// Returns the parameters whose names match a glob pattern, with their values. Each name appears
/// once.
#[must_use]
pub fn get(settings: &Settings, pattern: &[u8]) -> Vec<(&'static str, Vec<u8>)> {
    let pattern = pattern.to_ascii_lowercase();
    all()
        .flat_map(|parameter| parameter.names().map(move |name| (parameter, name)))
        .filter(|(_, name)| glob_match(&pattern, name.as_bytes()))
        .map(|(parameter, name)| (name, parameter.text(settings)))
        .collect()
}

/// Changes parameters of a running node. Either all are set or none is.
pub fn set(settings: &Settings, pairs: &[(&[u8], &[u8])]) -> Result<(), ConfigError> {
    change(settings, pairs, Change::AtRuntime)
}

/// Changes parameters before the node starts, from the configuration file or the command line.
/// Either all are set or none is.
pub fn put(settings: &Settings, pairs: &[(&[u8], &[u8])]) -> Result<(), ConfigError> {
    change(settings, pairs, Change::AtStart)
}

fn change(settings: &Settings, pairs: &[(&[u8], &[u8])], when: Change) -> Result<(), ConfigError> {
    let mut found: Vec<&'static Parameter> = Vec::with_capacity(pairs.len());
    for &(name, _) in pairs {
        let parameter = find(name).ok_or_else(|| ConfigError::Unknown(lossy(name)))?;
        if when == Change::AtRuntime && parameter.change == Change::AtStart {
            return Err(refused(name, "can't set immutable config"));
        }
        if found.iter().any(|known| known.name == parameter.name) {
            return Err(refused(name, "duplicate parameter"));
        }
        found.push(parameter);
    }
    let mut values = Vec::with_capacity(pairs.len());
    for (&(name, text), parameter) in pairs.iter().zip(&found) {
        values.push(parameter.parse(text, settings).map_err(|reason| refused(name, &reason))?);
    }
    if when == Change::AtRuntime {
        settings::secrets::check_change(settings, pairs)
            .map_err(|(name, why)| refused(name, why))?;
        settings::presentation::check(settings, pairs)
            .map_err(|why| refused(b"load-balanced", why))?;
    }
    // This step takes effect, so it is the last one that can fail.
    let named = found.iter().zip(pairs).map(|(parameter, (_, text))| (parameter.name, *text));
    let files = Vec::from_iter(named.filter(|(name, _)| is_tls_file(name)));
    let load = settings.network.load_tls_files.get().filter(|_| !files.is_empty());
    let load = load.map(|it| it.lock().unwrap_or_else(PoisonError::into_inner));
    if let Some(load) = &load {
        load(&files).map_err(|why| refused(files[0].0.as_bytes(), &why))?;
    }
    // A shorthand calls this function again, but sets no alternate secret.
    let sets_alternate = found.iter().any(|parameter| parameter.name.ends_with("-alternate"));
    let _together = sets_alternate.then(|| settings.network.secrets_lock.write());
    for (parameter, value) in found.into_iter().zip(values) {
        // In this order, a derived `maxmemory` cannot overwrite the new value.
        settings.note_given(parameter.name);
        parameter.place.store(parameter.name, settings, value);
        if parameter.name == "maxmemory" {
            settings.limits.is_derived.store(false, Relaxed);
        }
    }
    Ok(())
}

fn is_tls_file(name: &str) -> bool {
    let name = name.strip_prefix("peer-").unwrap_or(name);
    matches!(name, "tls-cert-file" | "tls-key-file" | "tls-ca-cert-file")
}

fn refused(name: &[u8], reason: &str) -> ConfigError {
    ConfigError::Refused { name: lossy(name), reason: reason.to_string() }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(128)]).into_owned()
}

#[cfg(test)]
mod tests;
