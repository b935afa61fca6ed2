//! The endpoint's fixed limits. docs/replication-for-postgresql-users.md lists them.

use std::time::Duration;

/// Logged-in connections.
pub(crate) const SESSIONS_MAX: usize = 32;
/// When all of them are taken, a login closes a session that has been idle for this long.
pub(crate) const SESSION_IDLE: Duration = Duration::from_secs(10);
/// For the TLS handshake and the login together.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// For a client to read one response.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// One protocol message, such as a query or its parameters.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Tokens in a query.
pub(crate) const TOKENS_MAX: usize = 4_096;
/// Nested expressions and subqueries.
pub(crate) const DEPTH_MAX: usize = 48;
/// Columns of a SELECT.
pub(crate) const COLUMNS_MAX: usize = 200;
/// Tables in a FROM clause.
pub(crate) const TABLES_MAX: usize = 32;
/// The highest `$n`.
pub(crate) const PARAMETERS_MAX: usize = 100;

/// Rows in the result of a statement.
pub(crate) const ROWS_MAX: usize = 10_000;
/// The result of a query.
pub(crate) const RESULT_BYTES_MAX: usize = 1 << 20;
/// One text value.
pub(crate) const VALUE_BYTES_MAX: i32 = 64 << 10;
/// SQLite's heap, for the whole process.
pub(crate) const HEAP_BYTES_MAX: usize = 32 << 20;

/// The memory of a connection's prepared statements.
pub(crate) const PREPARED_BYTES_MAX: usize = 1 << 20;
/// A connection's open portals, each of which may hold a result.
pub(crate) const PORTALS_MAX: usize = 4;
