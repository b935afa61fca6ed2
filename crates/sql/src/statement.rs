//! Classifies statements: queries, the session statements that drivers send, and refused ones.

use crate::error::{Error, Result, code, quoted};
use crate::lexer::{Token, tokenize, unexpected};
use crate::parameters;
use crate::translate::{Plan, translate};
use crate::types::Type;

pub(crate) enum Statement {
    Empty,
    Select(Plan),
    /// SHOW of one parameter.
    Show(String),
    Begin,
    Commit,
    Rollback,
    RollbackToSavepoint,
    /// DEALLOCATE of one prepared statement or of all, with its command tag.
    Deallocate(Option<String>, &'static str),
    /// A statement without effect, with its command tag.
    Ignored(&'static str),
}

/// Splits tokens at semicolons, and omits empty statements.
pub(crate) fn split(tokens: &[Token]) -> impl Iterator<Item = &[Token]> {
    tokens.split(|token| token.is(";")).filter(|tokens| !tokens.is_empty())
}

/// Parses and translates the statements of a query without running them.
///
/// # Errors
/// The message that a client would get.
pub fn check_syntax(sql: &str) -> std::result::Result<(), String> {
    let check = |tokens: Vec<Token>| {
        split(&tokens).try_for_each(|tokens| Statement::parse(tokens, Vec::new()).map(drop))
    };
    tokenize(sql).and_then(check).map_err(|error| error.message)
}

impl Statement {
    /// `declared` holds the parameter types that the client has specified.
    pub(crate) fn parse(tokens: &[Token], declared: Vec<Option<Type>>) -> Result<Statement> {
        let texts: Vec<String> = tokens.iter().take(5).map(Token::text).collect();
        let words: Vec<&str> = texts.iter().map(String::as_str).collect();
        Ok(match words[..] {
            [] => Statement::Empty,
            ["select" | "with", ..] => Statement::Select(translate(tokens, declared)?),
            ["show", "all"] => {
                Statement::Select(translate(&tokenize("SELECT * FROM pg_settings")?, declared)?)
            }
            ["show", name] => Statement::Show(name.to_owned()),
            ["show", "time", "zone"] => Statement::Show("TimeZone".into()),
            ["show", "transaction", "isolation", "level"] => {
                Statement::Show("transaction_isolation".into())
            }
            ["show" | "set" | "reset"] => return Err(unexpected(None)),
            ["show", _, next, ..] => return Err(unexpected(Some(next))),
            ["set", "session" | "local", name, ..] | ["set", name, ..] => {
                parameters::check_ignored(&name.to_ascii_lowercase())?;
                Statement::Ignored("SET")
            }
            ["reset", ..] => Statement::Ignored("RESET"),
            ["begin", ..] | ["start", "transaction", ..] => Statement::Begin,
            ["commit" | "end", ..] => Statement::Commit,
            ["rollback", ..] if words.contains(&"to") => Statement::RollbackToSavepoint,
            ["rollback" | "abort", ..] => Statement::Rollback,
            ["savepoint", _] => Statement::Ignored("SAVEPOINT"),
            ["release", ..] => Statement::Ignored("RELEASE"),
            ["discard", "all"] => Statement::Deallocate(None, "DISCARD ALL"),
            ["deallocate", .., "all"] => Statement::Deallocate(None, "DEALLOCATE ALL"),
            ["deallocate", .., name] => Statement::Deallocate(Some(name.to_owned()), "DEALLOCATE"),
            [first, ..] => {
                let message = format!(
                    "cannot execute {}: this endpoint is read-only and runs only SELECT and SHOW",
                    quoted(&first.to_ascii_uppercase())
                );
                return Err(Error::new(code::READ_ONLY, message));
            }
        })
    }

    /// The names and types of the result's columns. Empty if the statement returns no rows.
    pub(crate) fn columns(&self) -> Vec<(String, Type)> {
        match self {
            Statement::Select(plan) => plan.columns.clone(),
            Statement::Show(name) => vec![(name.clone(), Type::Text)],
            _ => Vec::new(),
        }
    }

    /// Whether it may run in a failed transaction.
    pub(crate) fn ends_failure(&self) -> bool {
        matches!(self, Statement::Commit | Statement::Rollback | Statement::RollbackToSavepoint)
    }
}
