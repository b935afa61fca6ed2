//! PostgreSQL's session parameters, which drivers read at login and with SHOW.

use std::time::Duration;

use crate::backend::Status;
use crate::error::{Error, Result, code, quoted};

/// The parameters that never change. The version is the one whose views are imitated.
const FIXED: [(&str, &str); 14] = [
    ("server_version", concat!("15.0 (Trefoil ", env!("CARGO_PKG_VERSION"), ")")),
    ("server_version_num", "150000"),
    ("server_encoding", "UTF8"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("integer_datetimes", "on"),
    ("standard_conforming_strings", "on"),
    ("is_superuser", "off"),
    ("search_path", "pg_catalog"),
    ("transaction_isolation", "read committed"),
    ("transaction_read_only", "on"),
    ("default_transaction_read_only", "on"),
];

/// What drivers and connection pools SET. All of it is accepted without effect.
const IGNORED: [&str; 18] = [
    "application_name",
    "characteristics",
    "client_encoding",
    "client_min_messages",
    "datestyle",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "extra_float_digits",
    "idle_in_transaction_session_timeout",
    "intervalstyle",
    "lock_timeout",
    "names",
    "search_path",
    "standard_conforming_strings",
    "statement_timeout",
    "time",
    "timezone",
    "transaction",
];

/// All parameters of a session, including the node's settings.
pub(crate) fn all(
    status: &Status,
    user: String,
    time_limit: Duration,
) -> Vec<(&'static str, String)> {
    let mut all = Vec::from(FIXED.map(|(name, value)| (name, value.to_owned())));
    all.push(("session_authorization", user));
    all.push(("in_hot_standby", if status.is_in_recovery { "on" } else { "off" }.into()));
    all.push(("statement_timeout", format!("{}ms", time_limit.as_millis())));
    all.extend(status.settings.iter().cloned());
    all
}

/// Checks the first word after SET or RESET.
pub(crate) fn check_ignored(name: &str) -> Result<()> {
    if IGNORED.contains(&name) {
        return Ok(());
    }
    let message = format!("parameter {} cannot be changed on this endpoint", quoted(name));
    Err(Error::new(code::UNSUPPORTED, message))
}

pub(crate) fn unknown(name: &str) -> Error {
    let message = format!("unrecognized configuration parameter {}; see SHOW ALL", quoted(name));
    Error::new(code::UNDEFINED_OBJECT, message)
}
