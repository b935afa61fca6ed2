//! Parses expressions, with PostgreSQL's operator precedence.

use rusqlite::types::Value;

use super::typing::literal;
use super::{Expr, Translator, Untyped, join};
use crate::error::{Error, Result, code, quoted};
use crate::lexer::Token;
use crate::types::Type;

const NOT: usize = 2;
const CONCATENATION: usize = 5;
const SIGN: usize = 8;

/// The infix and postfix operators, from the lowest precedence to the highest.
const OPERATORS: [&[&str]; 9] = [
    &["or"],
    &["and"],
    &[
        "is null",
        "is not null",
        "is true",
        "is not true",
        "is false",
        "is not false",
        "is distinct from",
        "is not distinct from",
    ],
    &["=", "<>", "!=", "<", "<=", ">", ">="],
    &["in", "not in", "between", "not between", "like", "not like", "ilike", "not ilike"],
    &["||"],
    &["+", "-"],
    &["*", "/", "%"],
    &["::"],
];

impl Translator<'_> {
    pub(super) fn expression(&mut self) -> Result<Expr> {
        self.operation(0)
    }

    /// Parses an expression that must have the type `ty`.
    pub(super) fn typed(&mut self, ty: Type) -> Result<Expr> {
        let expression = self.expression()?;
        self.coerce(expression, ty)
    }

    /// Parses an expression whose operators have at least this precedence.
    fn operation(&mut self, precedence: usize) -> Result<Expr> {
        self.nested(|this| {
            let mut left = this.operand()?;
            while let Some((level, operator)) = (precedence..OPERATORS.len())
                .find_map(|level| Some((level, this.eat_any(OPERATORS[level])?)))
            {
                left = this.infix(left, operator, level + 1)?;
            }
            Ok(left)
        })
    }

    /// Parses what follows `operator`. A right operand has at least the precedence `right`.
    fn infix(&mut self, left: Expr, operator: &str, right: usize) -> Result<Expr> {
        let sql = match operator {
            "::" => return self.cast_to_named_type(left),
            "+" | "-" | "*" | "/" | "%" => {
                let right = self.operation(right)?;
                return self.arithmetic(left, operator, right);
            }
            "||" => {
                let right = self.operation(right)?;
                let (left, right) = (self.cast(left, Type::Text)?, self.cast(right, Type::Text)?);
                return Ok(Expr::new(format!("({} || {})", left.sql, right.sql), Type::Text));
            }
            "or" | "and" | "like" | "not like" | "ilike" | "not ilike" => {
                let ty = if operator.ends_with("like") { Type::Text } else { Type::Bool };
                let right = self.operation(right)?;
                let (left, right) = (self.coerce(left, ty)?.sql, self.coerce(right, ty)?.sql);
                let left = if ty == Type::Text { format!("pg_in_time({left})") } else { left };
                match operator.strip_suffix("ilike") {
                    Some(not) => format!(r"lower({left}) {not}LIKE lower({right}) ESCAPE '\'"),
                    None if ty == Type::Text => format!(r"{left} {operator} {right} ESCAPE '\'"),
                    None => format!("{left} {operator} {right}"),
                }
            }
            "is null" | "is not null" => format!("{} {operator}", left.sql),
            "is true" | "is not true" | "is false" | "is not false" => {
                format!("{} {operator}", self.coerce(left, Type::Bool)?.sql)
            }
            "in" | "not in" => self.membership(left, operator)?,
            "between" | "not between" => {
                let low = self.operation(CONCATENATION)?;
                self.expect("and")?;
                let high = self.operation(CONCATENATION)?;
                let all = self.unify(vec![left, low, high])?;
                format!("{} {operator} {} AND {}", all[0].sql, all[1].sql, all[2].sql)
            }
            _ => {
                let right = self.operation(right)?;
                let both = self.unify(vec![left, right])?;
                format!("{} {operator} {}", both[0].sql, both[1].sql)
            }
        };
        Ok(Expr::new(format!("({sql})"), Type::Bool))
    }

    fn membership(&mut self, left: Expr, operator: &str) -> Result<String> {
        if self.sees_subquery() {
            let set = self.single_column()?;
            return Ok(format!("{} {operator} {}", self.coerce(left, set.ty)?.sql, set.sql));
        }
        self.expect("(")?;
        let mut all = vec![left];
        all.extend(self.list(Self::expression)?);
        self.expect(")")?;
        let all = self.unify(all)?;
        Ok(format!("{} {operator} ({})", all[0].sql, join(&all[1..])))
    }

    fn single_column(&mut self) -> Result<Expr> {
        let (sql, columns) = self.subquery()?;
        let [(name, ty)] = &columns[..] else {
            return Err(Error::new(code::SYNTAX, "a subquery must return only one column"));
        };
        Ok(Expr::new(sql, *ty).named(name))
    }

    fn operand(&mut self) -> Result<Expr> {
        if self.sees_subquery() {
            return self.single_column();
        }
        let keywords = ["(", "not", "-", "+", "case", "cast (", "exists", "null", "true", "false"];
        match self.eat_any(&keywords) {
            Some("(") => {
                let inner = self.expression()?;
                self.expect(")").map(|()| inner)
            }
            Some("not") => {
                let inner = self.operation(NOT)?;
                Ok(Expr::new(format!("(NOT {})", self.coerce(inner, Type::Bool)?.sql), Type::Bool))
            }
            Some(sign @ ("-" | "+")) => {
                let inner = self.operation(SIGN)?;
                self.arithmetic(Expr::new(format!("({sign}1)"), Type::Int), "*", inner)
            }
            Some("case") => self.case(),
            Some("cast (") => {
                let inner = self.expression()?;
                self.expect("as")?;
                let cast = self.cast_to_named_type(inner)?;
                self.expect(")").map(|()| cast)
            }
            Some("exists") => {
                let sql = format!("(EXISTS {})", self.subquery()?.0);
                Ok(Expr::new(sql, Type::Bool).named("exists"))
            }
            Some("null") => Ok(untyped("NULL".into(), Untyped::Null)),
            Some(truth) => Ok(Expr::new(truth.to_owned(), Type::Bool)),
            None if self.peek_name().is_some() => self.reference(),
            None => self.constant(),
        }
    }

    fn constant(&mut self) -> Result<Expr> {
        let constant = match self.peek(0) {
            Some(Token::String(text)) => {
                untyped(literal(&Value::Text(text.clone())), Untyped::String(text.clone()))
            }
            Some(Token::Number(digits)) => {
                let ty = if digits.parse::<i64>().is_ok() { Type::Int } else { Type::Float };
                Expr::new(literal(&ty.parse(digits)?), ty)
            }
            Some(&Token::Parameter(index)) => {
                self.parameters.resize(self.parameters.len().max(index + 1), None);
                let sql = format!("?{}", index + 1);
                match self.parameters[index] {
                    Some(ty) => Expr::new(sql, ty),
                    None => untyped(sql, Untyped::Parameter(index)),
                }
            }
            _ => return Err(self.unexpected()),
        };
        self.at += 1;
        Ok(constant)
    }

    /// Parses a column, a function call or a typed literal such as `interval '1 s'`.
    fn reference(&mut self) -> Result<Expr> {
        let name = self.name()?;
        if self.eat("(") {
            Ok(self.call(name)?.named(name))
        } else if self.eat(".") {
            let column = self.name()?;
            self.column(Some(name), column)
        } else if let (Some(Token::String(_)), Some(ty)) = (self.peek(0), Type::named(name)) {
            let text = self.constant()?;
            Ok(self.coerce(text, ty)?.named(name))
        } else {
            self.column(None, name).or_else(|error| Self::keyword_function(name).ok_or(error))
        }
    }

    fn cast_to_named_type(&mut self, inner: Expr) -> Result<Expr> {
        let name = if self.eat("double precision") { "float8" } else { self.name()? };
        let Some(ty) = Type::named(name) else {
            let message = format!("type {} is not supported", quoted(name));
            return Err(Error::new(code::UNDEFINED_OBJECT, message));
        };
        if ty == Type::Timestamp {
            self.eat_any(&["with time zone", "without time zone"]);
        }
        let cast = self.cast(inner, ty)?;
        Ok(if cast.name == "?column?" { cast.named(name) } else { cast })
    }

    fn case(&mut self) -> Result<Expr> {
        let subject = if self.sees(0, "when") { None } else { Some(self.expression()?) };
        let has_subject = subject.is_some();
        let (mut tests, mut results) = (Vec::from_iter(subject), Vec::new());
        self.expect("when")?;
        loop {
            tests.push(if has_subject { self.expression()? } else { self.typed(Type::Bool)? });
            self.expect("then")?;
            results.push(self.expression()?);
            if !self.eat("when") {
                break;
            }
        }
        let null = untyped("NULL".into(), Untyped::Null);
        results.push(if self.eat("else") { self.expression()? } else { null });
        self.expect("end")?;
        let (mut tests, results) = (self.unify(tests)?, self.unify(results)?);
        let mut sql = if has_subject { tests.remove(0).sql } else { String::new() };
        for (test, result) in tests.iter().zip(&results) {
            sql += &format!(" WHEN {} THEN {}", test.sql, result.sql);
        }
        let otherwise = &results[tests.len()];
        Ok(Expr::new(format!("(CASE {sql} ELSE {} END)", otherwise.sql), otherwise.ty)
            .named("case"))
    }
}

fn untyped(sql: String, untyped: Untyped) -> Expr {
    Expr { untyped: Some(untyped), ..Expr::new(sql, Type::Text) }
}
