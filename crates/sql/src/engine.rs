//! Runs a translated query in a sandboxed, in-memory SQLite database that lives for one statement.
//!
//! The translator produces only SELECTs. Independently of that, the database refuses everything
//! else, cannot attach files and keeps temporary data in memory.

use std::cmp::Ordering;
use std::time::Instant;

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, ErrorCode, params_from_iter};

use crate::error::{Error, Result, code};
use crate::limits::{HEAP_BYTES_MAX, VALUE_BYTES_MAX};
use crate::translate::Plan;
use crate::types::Type;
use crate::views::{FUNCTIONS, Sample, VIEWS, View};

/// SQLite instructions between two checks of the deadline.
const PROGRESS_INTERVAL: i32 = 100;
/// These two bound the time of a single instruction and SQLite's use of the stack.
const PATTERN_BYTES_MAX: i32 = 256;
const EXPRESSION_DEPTH_MAX: i32 = 250;

/// Passes each row of the result to `emit`, which may stop the query with an error.
pub(crate) fn run(
    plan: &Plan,
    parameters: &[Value],
    sample: &Sample,
    deadline: Instant,
    mut emit: impl FnMut(&[ValueRef<'_>]) -> Result<()>,
) -> Result<()> {
    if Instant::now() >= deadline {
        return Err(timed_out());
    }
    let database = open(&plan.sql, sample, deadline)?;
    let mut statement = database.prepare(&plan.sql)?;
    let used = statement.parameter_count();
    let mut rows = statement.query(params_from_iter(parameters.iter().take(used)))?;
    while let Some(row) = rows.next()? {
        let values = (0..plan.columns.len()).map(|at| row.get_ref(at));
        emit(&values.collect::<rusqlite::Result<Vec<_>>>()?)?;
    }
    Ok(())
}

/// Creates a database with the views that `sql` mentions, and locks it down.
pub(crate) fn open(sql: &str, sample: &Sample, deadline: Instant) -> Result<Connection> {
    let mut database = Connection::open_in_memory()?;
    database.pragma_update(None, "hard_heap_limit", HEAP_BYTES_MAX as i64)?;
    database.pragma_update(None, "temp_store", "MEMORY")?;
    database.pragma_update(None, "case_sensitive_like", true)?;
    for view in VIEWS.iter().chain([&FUNCTIONS]).filter(|view| sql.contains(view.name)) {
        load(&database, view, sample)?;
    }
    add_functions(&mut database)?;
    // SQLite checks the deadline only in loops, but one row can evaluate many slow LIKEs.
    database.create_scalar_function("pg_in_time", 1, FunctionFlags::SQLITE_UTF8, move |call| {
        if Instant::now() < deadline {
            return call.get::<Value>(0);
        }
        let interrupt = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_INTERRUPT);
        Err(rusqlite::Error::SqliteFailure(interrupt, None))
    })?;
    database.pragma_update(None, "query_only", true)?;
    database.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
    database.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
    database.set_limit(Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, PATTERN_BYTES_MAX)?;
    database.set_limit(Limit::SQLITE_LIMIT_EXPR_DEPTH, EXPRESSION_DEPTH_MAX)?;
    database.authorizer(Some(authorize))?;
    database.progress_handler(PROGRESS_INTERVAL, Some(move || Instant::now() >= deadline))?;
    Ok(database)
}

fn authorize(context: AuthContext<'_>) -> Authorization {
    match context.action {
        AuthAction::Function { function_name: "load_extension" } => Authorization::Deny,
        AuthAction::Select | AuthAction::Read { .. } | AuthAction::Function { .. } => {
            Authorization::Allow
        }
        _ => Authorization::Deny,
    }
}

fn load(database: &Connection, view: &View, sample: &Sample) -> rusqlite::Result<()> {
    let columns = Vec::from_iter((0..view.columns.len()).map(|at| format!("c{at}")));
    database.execute(&format!("CREATE TABLE {} ({})", view.name, columns.join(", ")), [])?;
    let places = vec!["?"; columns.len()].join(", ");
    let mut insert = database.prepare(&format!("INSERT INTO {} VALUES ({places})", view.name))?;
    (view.rows)(sample).iter().try_for_each(|row| insert.execute(params_from_iter(row)).map(drop))
}

/// Adds the functions that SQLite lacks.
fn add_functions(database: &mut Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    database.create_scalar_function("pg_cast", 3, flags, |call| {
        let named = |at| Type::named(call.get_raw(at).as_str().ok()?);
        let (from, to) = named(1).zip(named(2)).ok_or(rusqlite::Error::InvalidQuery)?;
        let cast = from.cast(call.get_raw(0), to);
        cast.map_err(|error| rusqlite::Error::UserFunctionError(Box::new(error)))
    })?;
    database.create_scalar_function("pg_difference", 2, flags, |call| {
        let lsns = call.get::<Option<i64>>(0)?.zip(call.get::<Option<i64>>(1)?);
        Ok(lsns.and_then(|(left, right)| left.checked_sub(right)))
    })?;
    database.create_scalar_function("pg_floor", 1, flags, |call| {
        Ok(call.get::<Option<f64>>(0)?.map(f64::floor))
    })?;
    database
        .create_scalar_function("pg_greatest", -1, flags, |it| extreme(it, Ordering::Greater))?;
    database.create_scalar_function("pg_least", -1, flags, |it| extreme(it, Ordering::Less))
}

/// Unlike SQLite's `max` and `min`, GREATEST and LEAST ignore NULLs.
fn extreme(call: &Context<'_>, wanted: Ordering) -> rusqlite::Result<Value> {
    let mut best = None;
    for at in (0..call.len()).filter(|&at| call.get_raw(at) != ValueRef::Null) {
        let order = match (call.get_raw(at), best.map(|best| call.get_raw(best))) {
            (_, None) => wanted,
            (ValueRef::Text(value), Some(ValueRef::Text(best))) => value.cmp(best),
            (ValueRef::Integer(value), Some(ValueRef::Integer(best))) => value.cmp(&best),
            _ => call.get::<f64>(at)?.total_cmp(&call.get(best.unwrap_or(at))?),
        };
        if order == wanted {
            best = Some(at);
        }
    }
    best.map_or(Ok(Value::Null), |at| call.get(at))
}

fn timed_out() -> Error {
    Error::new(code::TIMEOUT, "canceling statement due to statement timeout; see sql-timeout")
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Error {
        match (error.sqlite_error_code(), error) {
            (Some(ErrorCode::OperationInterrupted), _) => timed_out(),
            (Some(ErrorCode::OutOfMemory), _) => {
                let error = Error::too_large("the query's memory", HEAP_BYTES_MAX, "bytes");
                Error { code: code::OUT_OF_MEMORY, ..error }
            }
            (Some(ErrorCode::TooBig), _) => {
                Error::too_large("a value", VALUE_BYTES_MAX as usize, "bytes")
            }
            // This variant's own text would include the translated query.
            (_, rusqlite::Error::SqlInputError { msg, .. }) => Error::new(code::INVALID_QUERY, msg),
            (_, error) => Error::new(code::INVALID_QUERY, error.to_string()),
        }
    }
}
