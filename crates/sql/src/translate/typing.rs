//! The type rules: implicit conversions, casts and arithmetic.

use rusqlite::types::Value;

use super::{Expr, Translator, Untyped};
use crate::error::{Error, Result, code};
use crate::types::Type::{self, Float, Int, Interval, Lsn, Text, Timestamp};

/// The operators, their left and right operands and their results, in order of preference.
const ARITHMETIC: [(&str, Type, Type, Type); 11] = [
    ("+-*/%", Int, Int, Int),
    ("+-*/", Float, Float, Float),
    ("-", Lsn, Lsn, Int),
    ("+-", Lsn, Int, Lsn),
    ("+", Int, Lsn, Lsn),
    ("-", Timestamp, Timestamp, Interval),
    ("+-", Interval, Interval, Interval),
    ("+-", Timestamp, Interval, Timestamp),
    ("+", Interval, Timestamp, Timestamp),
    ("*/", Interval, Float, Interval),
    ("*", Float, Interval, Interval),
];

impl Expr {
    /// Whether it converts to `ty` without a cast.
    fn fits(&self, ty: Type) -> bool {
        self.untyped.is_some() || self.ty == ty || (self.ty, ty) == (Int, Float)
    }
}

impl Translator<'_> {
    /// Applies an implicit conversion.
    pub(super) fn coerce(&mut self, expression: Expr, to: Type) -> Result<Expr> {
        let mismatch = |from: Type| {
            Error::new(code::TYPE_MISMATCH, format!("expected type {to}, but found type {from}"))
        };
        let sql = match &expression.untyped {
            Some(Untyped::String(text)) => literal(&to.parse(text)?),
            Some(Untyped::Parameter(index)) => match *self.parameters[*index].get_or_insert(to) {
                ty if ty == to => expression.sql,
                ty => return Err(mismatch(ty)),
            },
            Some(Untyped::Null) => expression.sql,
            None if expression.ty == to => expression.sql,
            None if expression.fits(to) => format!("CAST({} AS REAL)", expression.sql),
            None => return Err(mismatch(expression.ty)),
        };
        Ok(Expr { sql, ty: to, name: expression.name, untyped: None })
    }

    pub(super) fn cast(&mut self, expression: Expr, to: Type) -> Result<Expr> {
        let from = expression.ty;
        if expression.fits(to) {
            self.coerce(expression, to)
        } else if from.casts_to(to) {
            let sql = format!("pg_cast({}, '{from}', '{to}')", expression.sql);
            Ok(Expr { sql, ty: to, ..expression })
        } else {
            Err(Error::new(code::TYPE_MISMATCH, format!("cannot cast type {from} to {to}")))
        }
    }

    /// Converts expressions to their common type.
    pub(super) fn unify(&mut self, all: Vec<Expr>) -> Result<Vec<Expr>> {
        let types = all.iter().filter(|it| it.untyped.is_none()).map(|it| it.ty);
        let ty = types.reduce(|ty, next| if (ty, next) == (Int, Float) { Float } else { ty });
        all.into_iter().map(|it| self.coerce(it, ty.unwrap_or(Text))).collect()
    }

    pub(super) fn arithmetic(&mut self, left: Expr, operator: &str, right: Expr) -> Result<Expr> {
        let rule = ARITHMETIC.iter().find(|(operators, left_ty, right_ty, _)| {
            operators.contains(operator) && left.fits(*left_ty) && right.fits(*right_ty)
        });
        let Some(&(_, left_ty, right_ty, result)) = rule else {
            let message = format!("operator does not exist: {} {operator} {}", left.ty, right.ty);
            return Err(Error::new(code::UNDEFINED_FUNCTION, message));
        };
        let (left, right) = (self.coerce(left, left_ty)?, self.coerce(right, right_ty)?);
        Ok(Expr::new(format!("({} {operator} {})", left.sql, right.sql), result))
    }
}

/// A value as a SQLite atom.
pub(super) fn literal(value: &Value) -> String {
    match value {
        Value::Integer(number @ 0..) => number.to_string(),
        Value::Integer(number) => format!("({number})"),
        Value::Real(number) => format!("({number:?})"),
        Value::Text(text) => format!("'{}'", text.replace('\'', "''")),
        Value::Null | Value::Blob(_) => "NULL".into(),
    }
}
