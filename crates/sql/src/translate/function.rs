//! The functions that queries may call. No other SQLite function can be reached.

use super::{Expr, Translator, join};
use crate::error::{Error, Result, code, quoted};
use crate::types::Type::{self, Bool, Float, Int, Interval, Lsn, Text, Timestamp};
use crate::views::FUNCTIONS;

/// Functions with fixed types: name, arguments, result, and the SQL before and after the arguments.
const SIGNATURES: [(&str, &[Type], Type, &str, &str); 14] = [
    ("pg_wal_lsn_diff", &[Lsn, Lsn], Int, "pg_difference(", ")"),
    (
        "current_setting",
        &[Text],
        Text,
        "(SELECT c1 FROM pg_settings WHERE lower(c0) = lower(",
        "))",
    ),
    ("host", &[Text], Text, "(", ")"),
    ("lower", &[Text], Text, "lower(", ")"),
    ("upper", &[Text], Text, "upper(", ")"),
    ("length", &[Text], Int, "length(", ")"),
    ("round", &[Float], Float, "round(", ")"),
    ("round", &[Float, Int], Float, "round(", ")"),
    ("floor", &[Float], Float, "pg_floor(", ")"),
    ("ceil", &[Float], Float, "(-pg_floor(-", ") + 0.0)"),
    ("to_timestamp", &[Float], Timestamp, "(", ")"),
    ("bool_and", &[Bool], Bool, "min(", ")"),
    ("bool_or", &[Bool], Bool, "max(", ")"),
    ("string_agg", &[Text, Text], Text, "group_concat(", ")"),
];

impl Translator<'_> {
    /// Parses a call after its opening parenthesis.
    pub(super) fn call(&mut self, name: &str) -> Result<Expr> {
        if name == "extract" || name == "date_part" {
            return self.epoch();
        }
        let mut call = if name == "count" && self.eat("* )") {
            Expr::new("count(*)".into(), Int)
        } else if self.eat(")") {
            Self::sampled(name).ok_or_else(|| undefined(name, &[]))?
        } else {
            let is_distinct = name == "count" && self.eat("distinct");
            let arguments = self.list(Self::expression)?;
            self.expect(")")?;
            match is_distinct {
                true => Expr::new(format!("count(DISTINCT {})", join(&arguments)), Int),
                false => self.apply(name, arguments)?,
            }
        };
        if self.eat("filter ( where") {
            call.sql = format!("({} FILTER (WHERE {}))", call.sql, self.typed(Bool)?.sql);
            self.expect(")")?;
        }
        Ok(call)
    }

    /// The functions that are called without parentheses.
    pub(super) fn keyword_function(name: &str) -> Option<Expr> {
        let is_keyword = ["current_timestamp", "current_schema", "current_user", "session_user"];
        Some(Self::sampled(name).filter(|_| is_keyword.contains(&name))?.named(name))
    }

    /// A function whose result is part of the sample.
    fn sampled(name: &str) -> Option<Expr> {
        let name = match name {
            "current_timestamp" | "clock_timestamp" | "statement_timestamp" => "now",
            "session_user" => "current_user",
            name => name,
        };
        let at = FUNCTIONS.columns.iter().position(|column| column.0 == name)?;
        Some(Expr::new(format!("(SELECT c{at} FROM {})", FUNCTIONS.name), FUNCTIONS.columns[at].1))
    }

    /// `extract(epoch FROM x)` or `date_part('epoch', x)`.
    fn epoch(&mut self) -> Result<Expr> {
        if !self.peek(0).is_some_and(|field| field.text().eq_ignore_ascii_case("epoch")) {
            return Err(Error::new(code::UNSUPPORTED, "only the field epoch can be extracted"));
        }
        self.at += 1;
        self.eat_any(&["from", ","]).ok_or_else(|| self.unexpected())?;
        let time = self.expression()?;
        self.expect(")")?;
        let ty = if time.ty == Timestamp { Timestamp } else { Interval };
        Ok(Expr::new(format!("round({}, 6)", self.coerce(time, ty)?.sql), Float))
    }

    fn apply(&mut self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let count = arguments.len();
        if let Some(&(_, types, result, before, after)) =
            SIGNATURES.iter().find(|it| it.0 == name && it.1.len() == count)
        {
            let arguments = arguments.into_iter().zip(types).map(|(it, ty)| self.coerce(it, *ty));
            let arguments = join(&arguments.collect::<Result<Vec<_>>>()?);
            return Ok(Expr::new(format!("{before}{arguments}{after}"), result));
        }
        let error = undefined(name, &arguments);
        let Ok(arguments) = self.unify(arguments) else { return Err(error) };
        let ty = arguments[0].ty;
        let (function, result) = match (name, count, ty) {
            ("count", 1, _) => (name, Int),
            ("avg", 1, Int) => (name, Float),
            ("sum" | "avg" | "abs", 1, Int | Float | Interval)
            | ("min" | "max", 1, _)
            | ("coalesce", 2.., _)
            | ("nullif", 2, _) => (name, ty),
            ("greatest", ..) => ("pg_greatest", ty),
            ("least", ..) => ("pg_least", ty),
            _ => return Err(error),
        };
        Ok(Expr::new(format!("{function}({})", join(&arguments)), result))
    }
}

fn undefined(name: &str, arguments: &[Expr]) -> Error {
    let types = Vec::from_iter(arguments.iter().take(8).map(|it| it.ty.to_string())).join(", ");
    let message = format!("function {}({types}) does not exist on this endpoint", quoted(name));
    Error::new(code::UNDEFINED_FUNCTION, message)
}
