//! A logged-in connection's state, and the simple and extended query protocols. It does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use pgwire::api::Type as PgType;
use pgwire::messages::data::{DataRow, ParameterDescription};
use pgwire::messages::extendedquery::{
    Bind, BindComplete, Close, CloseComplete, Describe, Execute, Parse, ParseComplete,
    PortalSuspended,
};
use pgwire::messages::response::{EmptyQueryResponse, ReadyForQuery, TransactionStatus};
use pgwire::messages::{PgWireBackendMessage as Response, PgWireFrontendMessage as Request};
use rusqlite::types::{Value, ValueRef};

use crate::backend::Login;
use crate::error::{Error, Result, code, quoted};
use crate::lexer::tokenize;
use crate::limits::{PARAMETERS_MAX, PORTALS_MAX, PREPARED_BYTES_MAX, RESULT_BYTES_MAX, ROWS_MAX};
use crate::statement::{Statement, split};
use crate::types::Type;
use crate::views::Sample;
use crate::wire::{Formats, Output, data_row};
use crate::{engine, parameters};

/// The memory that a prepared statement or a result column needs besides its text.
const OVERHEAD_BYTES: usize = 128;

pub(crate) struct Session {
    login: Box<dyn Login>,
    transaction: TransactionStatus,
    /// After an error in the extended protocol, messages are skipped until Sync.
    is_skipping: bool,
    prepared: BTreeMap<String, Arc<Prepared>>,
    portals: BTreeMap<String, Portal>,
}

struct Prepared {
    statement: Statement,
    /// Each parameter's type, and the OID under which the client knows it.
    parameters: Vec<(Type, u32)>,
    bytes: usize,
}

/// A statement with its parameter values.
struct Portal {
    prepared: Arc<Prepared>,
    values: Vec<Value>,
    formats: Formats,
    /// The rows that have not been sent, once the query has run.
    rows: Option<VecDeque<DataRow>>,
}

/// What is left of the limits of one request.
struct Budget {
    deadline: Instant,
    bytes: usize,
}

impl Session {
    pub(crate) fn new(login: Box<dyn Login>) -> Session {
        let (prepared, portals) = Default::default();
        Session {
            login,
            transaction: TransactionStatus::Idle,
            is_skipping: false,
            prepared,
            portals,
        }
    }

    /// Checks the user's permission, and samples the node.
    pub(crate) fn sample(&mut self) -> Result<Sample> {
        let status = self.login.status()?;
        let settings = parameters::all(&status, self.login.user(), self.login.time_limit());
        Ok(Sample { status, settings })
    }

    /// Answers a request.
    ///
    /// # Errors
    /// The connection must be closed with this error.
    pub(crate) fn on_request(&mut self, request: Request, out: &mut Output) -> Result<()> {
        let ends_exchange = matches!(request, Request::Query(_) | Request::Sync(_));
        let result = match request {
            Request::Sync(_) | Request::Flush(_) => Ok(()),
            _ if self.is_skipping => return Ok(()),
            Request::Query(query) => self.on_query(&query.query, out),
            Request::Parse(parse) => self.on_parse(parse, out),
            Request::Bind(bind) => self.on_bind(bind, out),
            Request::Describe(describe) => self.on_describe(describe, out),
            Request::Execute(execute) => self.on_execute(execute, out),
            Request::Close(close) => {
                self.on_close(close, out);
                Ok(())
            }
            _ => return Err(Error::new(code::PROTOCOL, "unexpected message type")),
        };
        match result {
            Ok(()) => {}
            Err(error) if error.is_fatal() => return Err(error),
            Err(error) => {
                out.error("ERROR", error);
                self.transaction = self.transaction.to_error_state();
                self.is_skipping = true;
            }
        }
        if ends_exchange {
            self.ready(out);
        }
        Ok(())
    }

    pub(crate) fn ready(&mut self, out: &mut Output) {
        self.is_skipping = false;
        if self.transaction == TransactionStatus::Idle {
            self.portals.clear();
        }
        out.put(Response::ReadyForQuery(ReadyForQuery::new(self.transaction)));
    }

    fn on_query(&mut self, sql: &str, out: &mut Output) -> Result<()> {
        let (tokens, mut budget) = (tokenize(sql)?, self.budget());
        if split(&tokens).next().is_none() {
            out.put(Response::EmptyQueryResponse(EmptyQueryResponse::new()));
        }
        for tokens in split(&tokens) {
            let (statement, text) = (Statement::parse(tokens, Vec::new())?, Formats::default());
            if matches!(&statement, Statement::Select(plan) if !plan.parameters.is_empty()) {
                return Err(Error::new(
                    code::SYNTAX,
                    "parameters need the extended query protocol",
                ));
            }
            if let Some(mut rows) = self.run(&statement, &[], &text, &mut budget, out)? {
                out.describe(&statement.columns(), &text);
                send_rows(&statement, &mut rows, usize::MAX, out);
            }
        }
        Ok(())
    }

    fn on_parse(&mut self, parse: Parse, out: &mut Output) -> Result<()> {
        let name = parse.name.unwrap_or_default();
        self.prepared.remove(&name);
        let tokens = tokenize(&parse.query)?;
        if split(&tokens).count() > 1 {
            return Err(Error::new(code::SYNTAX, "a prepared statement can hold only one command"));
        }
        if parse.type_oids.len() > PARAMETERS_MAX {
            return Err(Error::too_large("the statement", PARAMETERS_MAX, "parameters"));
        }
        let declared: Vec<_> =
            parse.type_oids.iter().map(|&oid| declared_type(oid)).collect::<Result<_>>()?;
        let statement =
            Statement::parse(split(&tokens).next().unwrap_or_default(), declared.clone())?;
        let (types, sql_bytes) = match &statement {
            Statement::Select(plan) => (&plan.parameters[..], plan.sql.len()),
            _ => (&[][..], parse.query.len()),
        };
        let with_oid = |(at, &ty): (usize, &Type)| match declared.get(at) {
            Some(Some(_)) => (ty, parse.type_oids[at]),
            _ => (ty, ty.postgres().oid()),
        };
        let parameters: Vec<_> = types.iter().enumerate().map(with_oid).collect();
        let parts = 1 + statement.columns().len() + parameters.len();
        let bytes = name.len() + sql_bytes + parts * OVERHEAD_BYTES;
        if self.prepared.values().map(|it| it.bytes).sum::<usize>() + bytes > PREPARED_BYTES_MAX {
            let what = "the size of this connection's prepared statements";
            return Err(Error::too_large(what, PREPARED_BYTES_MAX, "bytes"));
        }
        self.prepared.insert(name, Arc::new(Prepared { statement, parameters, bytes }));
        out.put(Response::ParseComplete(ParseComplete::new()));
        Ok(())
    }

    fn on_bind(&mut self, bind: Bind, out: &mut Output) -> Result<()> {
        let name = bind.portal_name.unwrap_or_default();
        self.portals.remove(&name);
        if self.portals.len() == PORTALS_MAX {
            return Err(Error::too_large("this connection", PORTALS_MAX, "open portals"));
        }
        let prepared = self.find_prepared(&bind.statement_name.unwrap_or_default())?;
        let (given, needed) = (bind.parameters.len(), prepared.parameters.len());
        if given != needed {
            let message =
                format!("the statement needs {needed} parameters, but {given} were bound");
            return Err(Error::new(code::PROTOCOL, message));
        }
        let formats = Formats::new(bind.parameter_format_codes, given)?;
        let mut values = Vec::new();
        for (at, (bytes, &(ty, oid))) in
            bind.parameters.iter().zip(&prepared.parameters).enumerate()
        {
            values.push(match bytes {
                None => Value::Null,
                Some(bytes) if !formats.is_binary(at) => {
                    ty.parse(&String::from_utf8_lossy(bytes))?
                }
                Some(_) if [PgType::NUMERIC.oid(), PgType::INET.oid()].contains(&oid) => {
                    let message = "numeric and inet parameters must be sent as text";
                    return Err(Error::new(code::UNSUPPORTED, message));
                }
                Some(bytes) => ty.decode(bytes)?,
            });
        }
        let columns = prepared.statement.columns().len();
        let formats = Formats::new(bind.result_column_format_codes, columns)?;
        self.portals.insert(name, Portal { prepared, values, formats, rows: None });
        out.put(Response::BindComplete(BindComplete::new()));
        Ok(())
    }

    fn on_describe(&self, describe: Describe, out: &mut Output) -> Result<()> {
        let name = describe.name.unwrap_or_default();
        if describe.target_type == b'S' {
            let prepared = self.find_prepared(&name)?;
            let oids = prepared.parameters.iter().map(|&(_, oid)| oid).collect();
            out.put(Response::ParameterDescription(ParameterDescription::new(oids)));
            out.describe(&prepared.statement.columns(), &Formats::default());
        } else {
            let portal = self.portals.get(&name).ok_or_else(|| undefined_portal(&name))?;
            out.describe(&portal.prepared.statement.columns(), &portal.formats);
        }
        Ok(())
    }

    fn on_execute(&mut self, execute: Execute, out: &mut Output) -> Result<()> {
        let name = execute.name.unwrap_or_default();
        let mut portal = self.portals.remove(&name).ok_or_else(|| undefined_portal(&name))?;
        let statement = &portal.prepared.statement;
        if portal.rows.is_none() {
            let mut budget = self.budget();
            portal.rows = self.run(statement, &portal.values, &portal.formats, &mut budget, out)?;
        }
        if let Some(rows) = &mut portal.rows {
            let rows_max = usize::try_from(execute.max_rows).ok().filter(|&rows| rows > 0);
            send_rows(statement, rows, rows_max.unwrap_or(usize::MAX), out);
            // Drivers rarely close a finished portal, which would then count towards the limit.
            if !rows.is_empty() {
                self.portals.insert(name, portal);
            }
        }
        Ok(())
    }

    fn on_close(&mut self, close: Close, out: &mut Output) {
        let name = close.name.unwrap_or_default();
        match close.target_type {
            b'S' => drop(self.prepared.remove(&name)),
            _ => drop(self.portals.remove(&name)),
        }
        out.put(Response::CloseComplete(CloseComplete::new()));
    }

    fn find_prepared(&self, name: &str) -> Result<Arc<Prepared>> {
        self.prepared.get(name).cloned().ok_or_else(|| {
            let message = format!("prepared statement {} does not exist", quoted(name));
            Error::new(code::UNDEFINED_STATEMENT, message)
        })
    }

    fn budget(&self) -> Budget {
        Budget { deadline: Instant::now() + self.login.time_limit(), bytes: RESULT_BYTES_MAX }
    }

    /// Returns a query's rows. Any other statement is answered in `out`.
    fn run(
        &mut self,
        statement: &Statement,
        values: &[Value],
        formats: &Formats,
        budget: &mut Budget,
        out: &mut Output,
    ) -> Result<Option<VecDeque<DataRow>>> {
        if self.transaction == TransactionStatus::Error && !statement.ends_failure() {
            let message = "current transaction is aborted; run ROLLBACK";
            return Err(Error::new(code::FAILED_TRANSACTION, message));
        }
        let (columns, deadline, mut rows) = (statement.columns(), budget.deadline, VecDeque::new());
        budget.spend(columns.len() * OVERHEAD_BYTES)?;
        let mut emit = |values: &[ValueRef<'_>]| {
            if rows.len() == ROWS_MAX {
                return Err(Error::too_large("the result", ROWS_MAX, "rows"));
            }
            let row = data_row(values, &columns, formats)?;
            budget.spend(row.data.len())?;
            rows.push_back(row);
            Ok(())
        };
        match statement {
            Statement::Select(plan) => engine::run(plan, values, &self.sample()?, deadline, emit)?,
            Statement::Show(name) => {
                let settings = self.sample()?.settings;
                let found = settings.iter().find(|it| it.0.eq_ignore_ascii_case(name));
                let (_, value) = found.ok_or_else(|| parameters::unknown(name))?;
                emit(&[ValueRef::Text(value.as_bytes())])?;
            }
            other => {
                self.run_command(other, out);
                return Ok(None);
            }
        }
        Ok(Some(rows))
    }

    /// Transactions have no effect except on the status that drivers track.
    fn run_command(&mut self, statement: &Statement, out: &mut Output) {
        use TransactionStatus::{Error as Failed, Idle, Transaction};
        let (transaction, tag) = match (statement, self.transaction) {
            (Statement::Begin, _) => (Transaction, "BEGIN"),
            (Statement::RollbackToSavepoint, Failed | Transaction) => (Transaction, "ROLLBACK"),
            (Statement::Commit, Idle | Transaction) => (Idle, "COMMIT"),
            _ if statement.ends_failure() => (Idle, "ROLLBACK"),
            (Statement::Deallocate(name, tag), status) => {
                self.prepared.retain(|known, _| name.as_ref().is_some_and(|name| name != known));
                (status, *tag)
            }
            (Statement::Ignored(tag), status) => (status, *tag),
            _ => return out.put(Response::EmptyQueryResponse(EmptyQueryResponse::new())),
        };
        self.transaction = transaction;
        out.complete(tag);
    }
}

impl Budget {
    fn spend(&mut self, bytes: usize) -> Result<()> {
        let left = self.bytes.checked_sub(bytes);
        self.bytes =
            left.ok_or_else(|| Error::too_large("the result", RESULT_BYTES_MAX, "bytes"))?;
        Ok(())
    }
}

fn send_rows(statement: &Statement, rows: &mut VecDeque<DataRow>, max: usize, out: &mut Output) {
    let count = rows.len().min(max);
    rows.drain(..count).for_each(|row| out.put(Response::DataRow(row)));
    match statement {
        _ if !rows.is_empty() => out.put(Response::PortalSuspended(PortalSuspended::new())),
        Statement::Show(_) => out.complete("SHOW"),
        _ => out.complete(format!("SELECT {count}")),
    }
}

/// Returns `None` if the client leaves the type to the server.
fn declared_type(oid: u32) -> Result<Option<Type>> {
    match Type::of_oid(oid) {
        None if oid != 0 && oid != PgType::UNKNOWN.oid() => {
            Err(Error::new(code::UNSUPPORTED, format!("parameter type {oid} is not supported")))
        }
        ty => Ok(ty),
    }
}

fn undefined_portal(name: &str) -> Error {
    Error::new(code::UNDEFINED_PORTAL, format!("portal {} does not exist", quoted(name)))
}
