//! Errors as clients receive them: a SQLSTATE code and a message.

use crate::backend::Denied;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// PostgreSQL's error codes.
pub(crate) mod code {
    pub(crate) const PROTOCOL: &str = "08P01";
    pub(crate) const UNSUPPORTED: &str = "0A000";
    pub(crate) const OUT_OF_RANGE: &str = "22003";
    pub(crate) const INVALID_VALUE: &str = "22P02";
    pub(crate) const READ_ONLY: &str = "25006";
    pub(crate) const FAILED_TRANSACTION: &str = "25P02";
    pub(crate) const UNDEFINED_STATEMENT: &str = "26000";
    pub(crate) const NOT_AUTHORIZED: &str = "28000";
    pub(crate) const INVALID_PASSWORD: &str = "28P01";
    pub(crate) const UNDEFINED_PORTAL: &str = "34000";
    pub(crate) const INVALID_QUERY: &str = "42000";
    pub(crate) const PERMISSION: &str = "42501";
    pub(crate) const SYNTAX: &str = "42601";
    pub(crate) const AMBIGUOUS_COLUMN: &str = "42702";
    pub(crate) const UNDEFINED_COLUMN: &str = "42703";
    pub(crate) const UNDEFINED_OBJECT: &str = "42704";
    pub(crate) const TYPE_MISMATCH: &str = "42804";
    pub(crate) const UNDEFINED_FUNCTION: &str = "42883";
    pub(crate) const UNDEFINED_TABLE: &str = "42P01";
    pub(crate) const OUT_OF_MEMORY: &str = "53200";
    pub(crate) const TOO_MANY_CONNECTIONS: &str = "53300";
    pub(crate) const LIMIT: &str = "54000";
    pub(crate) const TIMEOUT: &str = "57014";
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Error {
        Error { code, message: message.into() }
    }

    pub(crate) fn too_large(what: &str, limit: usize, unit: &str) -> Error {
        Error::new(code::LIMIT, format!("{what} exceeds the limit of {limit} {unit}"))
    }

    /// Whether the connection ends with this error.
    pub(crate) fn is_fatal(&self) -> bool {
        self.code == code::NOT_AUTHORIZED
    }
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Error {
        let code = match denied {
            Denied::ProtectedMode | Denied::Deleted => code::NOT_AUTHORIZED,
            Denied::Password => code::INVALID_PASSWORD,
            Denied::Permission => code::PERMISSION,
        };
        Error::new(code, denied.to_string())
    }
}

/// Quotes a client's text for a message, shortened and with control characters escaped.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(64)])
}
