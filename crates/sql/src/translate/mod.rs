//! Translates a subset of PostgreSQL's SELECT into SQLite's dialect, in one pass.
//!
//! SQLite has no static types, but clients need a result's types before it runs, and comparing an
//! interval or an LSN with a string must parse that string. So the translator resolves every name
//! and types every expression.
//!
//! Invariant: the output contains none of the client's text except for quoted string literals.
//! Tables are named `t<n>` and their columns `c<n>`.

mod expression;
mod function;
mod select;
mod typing;

use crate::error::{Error, Result, code, quoted};
use crate::lexer::{Token, unexpected};
use crate::limits::DEPTH_MAX;
use crate::types::Type;

/// Words that end an expression or a table, and therefore cannot be bare names.
const RESERVED: &str = "and as asc between case cross desc distinct else end except fetch for \
    from full group having ilike in inner intersect into is join left like limit natural not \
    nulls offset on or order over right select then union using when where window with";

/// A query that is ready to run.
pub(crate) struct Plan {
    pub(crate) sql: String,
    pub(crate) columns: Vec<(String, Type)>,
    pub(crate) parameters: Vec<Type>,
}

/// A view, a subquery or a WITH query.
#[derive(Clone)]
struct Table {
    /// Its name in the client's query.
    name: String,
    /// Its name in the output.
    id: String,
    columns: Vec<(String, Type)>,
}

/// A translated expression.
#[derive(Clone)]
struct Expr {
    /// An atom or a parenthesized expression, so that SQLite's precedence never matters.
    sql: String,
    ty: Type,
    /// The name of a result column that consists of this expression.
    name: String,
    untyped: Option<Untyped>,
}

/// An expression that takes its type from its context, and otherwise is text.
#[derive(Clone)]
enum Untyped {
    Null,
    String(String),
    Parameter(usize),
}

impl Expr {
    fn new(sql: String, ty: Type) -> Expr {
        Expr { sql, ty, name: "?column?".into(), untyped: None }
    }

    fn named(self, name: &str) -> Expr {
        Expr { name: name.to_owned(), ..self }
    }
}

struct Translator<'t> {
    tokens: &'t [Token],
    at: usize,
    depth: usize,
    /// `None` until a parameter's type is known.
    parameters: Vec<Option<Type>>,
    /// The FROM tables of the enclosing SELECTs, outermost first.
    scopes: Vec<Vec<Table>>,
    /// The visible WITH queries.
    named_queries: Vec<Table>,
    tables_named: usize,
}

/// `declared` holds the parameter types that the client has specified.
pub(crate) fn translate(tokens: &[Token], declared: Vec<Option<Type>>) -> Result<Plan> {
    let mut translator = Translator {
        tokens,
        at: 0,
        depth: 0,
        parameters: declared,
        scopes: Vec::new(),
        named_queries: Vec::new(),
        tables_named: 0,
    };
    let (sql, columns) = translator.query()?;
    if translator.peek(0).is_some() {
        return Err(translator.unexpected());
    }
    let parameters = translator.parameters.iter().map(|ty| ty.unwrap_or(Type::Text)).collect();
    Ok(Plan { sql, columns, parameters })
}

impl<'t> Translator<'t> {
    fn peek(&self, ahead: usize) -> Option<&'t Token> {
        self.tokens.get(self.at + ahead)
    }

    fn sees(&self, ahead: usize, text: &str) -> bool {
        self.peek(ahead).is_some_and(|token| token.is(text))
    }

    /// Consumes these keywords or symbols, separated by spaces, if all of them come next.
    fn eat(&mut self, texts: &str) -> bool {
        let is_next = texts.split(' ').enumerate().all(|(ahead, text)| self.sees(ahead, text));
        self.at += if is_next { texts.split(' ').count() } else { 0 };
        is_next
    }

    /// Consumes the first of the choices that comes next.
    fn eat_any(&mut self, choices: &[&'static str]) -> Option<&'static str> {
        choices.iter().copied().find(|choice| self.eat(choice))
    }

    fn expect(&mut self, texts: &str) -> Result<()> {
        if self.eat(texts) { Ok(()) } else { Err(self.unexpected()) }
    }

    fn unexpected(&self) -> Error {
        unexpected(self.peek(0).map(Token::text).as_deref())
    }

    /// The next token, if it is a name.
    fn peek_name(&self) -> Option<&'t str> {
        match self.peek(0)? {
            Token::Word(word) if RESERVED.split(' ').any(|reserved| reserved == word) => None,
            Token::Word(name) | Token::Name(name) => Some(name),
            _ => None,
        }
    }

    /// Consumes a name, even a reserved one.
    fn name(&mut self) -> Result<&'t str> {
        let Some(Token::Word(name) | Token::Name(name)) = self.peek(0) else {
            return Err(self.unexpected());
        };
        self.at += 1;
        Ok(name)
    }

    fn alias(&mut self) -> Result<Option<&'t str>> {
        if self.eat("as") || self.peek_name().is_some() { self.name().map(Some) } else { Ok(None) }
    }

    /// Parses one or more items that are separated by commas.
    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// All recursion passes through here, which bounds the stack.
    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == DEPTH_MAX {
            return Err(Error::too_large("the query's nesting", DEPTH_MAX, "levels"));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Finds a column in the innermost scope that has it.
    fn column(&self, table: Option<&str>, name: &str) -> Result<Expr> {
        for scope in self.scopes.iter().rev() {
            let tables = scope.iter().filter(|it| table.is_none_or(|table| it.name == table));
            let mut found = tables.flat_map(|table| {
                let positions = (0..table.columns.len()).filter(|&at| table.columns[at].0 == name);
                positions.map(|at| table.column(at))
            });
            match (found.next(), found.next()) {
                (Some(column), None) => return Ok(column),
                (Some(_), Some(_)) => {
                    let message = format!("column reference {} is ambiguous", quoted(name));
                    return Err(Error::new(code::AMBIGUOUS_COLUMN, message));
                }
                (None, _) => {}
            }
        }
        let name = table.map_or(name.to_owned(), |table| format!("{table}.{name}"));
        Err(Error::new(code::UNDEFINED_COLUMN, format!("column {} does not exist", quoted(&name))))
    }
}

impl Table {
    fn column(&self, at: usize) -> Expr {
        let (name, ty) = &self.columns[at];
        Expr::new(format!("{}.c{at}", self.id), *ty).named(name)
    }
}

fn join(expressions: &[Expr]) -> String {
    Vec::from_iter(expressions.iter().map(|it| it.sql.as_str())).join(", ")
}
