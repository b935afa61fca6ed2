//! Settings of the server log (the diagnostic output, not the write-ahead log).

use std::sync::atomic::{AtomicBool, AtomicU8};
use std::sync::{Arc, RwLock};

/// The values of `loglevel`, `logfile` and `log-format`.
pub struct LoggingSettings {
    /// Index into [`LoggingSettings::LEVELS`]. Shared with the logger, which starts before the
    /// node.
    pub level: Arc<AtomicU8>,
    /// Path of the log file; empty for standard error.
    pub file: RwLock<Vec<u8>>,
    /// Whether each line is a JSON object.
    pub json: AtomicBool,
}

impl LoggingSettings {
    /// Redis's names for the log levels, most verbose first.
    pub const LEVELS: [&'static str; 5] = ["debug", "verbose", "notice", "warning", "nothing"];
    const NOTICE: u8 = 2;
}

impl Default for LoggingSettings {
    fn default() -> LoggingSettings {
        LoggingSettings {
            level: Arc::new(AtomicU8::new(LoggingSettings::NOTICE)),
            file: RwLock::default(),
            json: AtomicBool::new(false),
        }
    }
}
