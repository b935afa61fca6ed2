//! Settings of the server process: supervision, extra listeners and command restrictions.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{OnceLock, RwLock};

use crate::Value;

/// Settings that are fixed at startup.
#[derive(Default)]
pub struct ProcessSettings {
    /// Run in the background.
    pub daemonize: AtomicBool,
    /// An index into `no`, `auto`, `systemd`.
    pub supervised: AtomicU8,
    /// A second pid file, besides the one in the data directory.
    pub pidfile: RwLock<Vec<u8>>,
    /// The path of the Unix socket; empty for none.
    pub unixsocket: RwLock<Vec<u8>>,
    /// The socket's mode; 0 leaves it to the umask.
    pub unixsocketperm: AtomicU64,
    /// The dedicated Sentinel port; 0 for none.
    pub sentinel_port: AtomicU64,
    /// An index into `yes`, `local`, `no`.
    pub enable_debug_command: AtomicU8,
    /// Where the console shows data: 0 on a loopback listener, 1 on any, 2 nowhere.
    pub http_data: AtomicU8,
    /// `appendonly no` was given, so an append-only file in the data directory may be stale.
    pub appendonly_off: AtomicBool,
    /// The `user` directives.
    pub users: RwLock<Vec<Directive>>,
    /// The `rename-command` directives, each with two words.
    pub renames: RwLock<Vec<Directive>>,
    /// One line about the directives that have no effect, to be logged once the log is open.
    pub notice: RwLock<String>,
    /// The effect of the environment variables.
    pub environment: OnceLock<EnvironmentReport>,
}

/// The effect of the environment variables on the settings.
#[derive(Default)]
pub struct EnvironmentReport {
    /// Each variable that was applied, and its parameter.
    pub applied: Vec<(String, String)>,
    /// One line for each unknown variable, to be logged once the log is open.
    pub warnings: Vec<String>,
    pub(crate) overrides: Vec<Override>,
}

/// A value that a variable replaced. CONFIG REWRITE saves the earlier one.
pub(crate) struct Override {
    pub(crate) parameter: &'static str,
    pub(crate) before: Value,
    pub(crate) after: Value,
}

/// A repeatable directive, which can be checked only once the command table exists.
pub struct Directive {
    /// The file and line, or the flag.
    pub origin: String,
    /// Its arguments.
    pub words: Vec<Vec<u8>>,
}
