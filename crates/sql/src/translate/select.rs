//! The clauses of a query: WITH, SELECT, FROM, set operations, ORDER BY and LIMIT.

use super::{Expr, Table, Translator, join};
use crate::error::{Error, Result, code, quoted};
use crate::limits::{COLUMNS_MAX, TABLES_MAX};
use crate::types::Type;
use crate::views::VIEWS;

/// INTERSECT is missing because SQLite gives it a different precedence.
const SET_OPERATORS: [&str; 3] = ["union all", "union", "except"];
const JOINS: [&str; 8] = [
    "join",
    "inner join",
    "left join",
    "left outer join",
    "right join",
    "right outer join",
    "full join",
    "full outer join",
];
/// What can follow an item of GROUP BY or ORDER BY.
const AFTER_KEY: [&str; 11] =
    [",", ")", "asc", "desc", "nulls", "having", "order", "limit", "offset", "union", "except"];

/// One SELECT, whose items may still be converted to match those of other SELECTs.
struct Select {
    /// The set operator before it, and the keywords before its items.
    head: String,
    items: Vec<Expr>,
    /// The clauses after its items.
    tail: String,
}

impl Translator<'_> {
    /// Returns the query's SQL and its columns.
    pub(super) fn query(&mut self) -> Result<(String, Vec<(String, Type)>)> {
        let outer = (self.scopes.len(), self.named_queries.len());
        let mut sql = String::new();
        if self.eat("with") {
            sql = format!("WITH {} ", self.list(Self::named_query)?.join(", "));
        }
        let mut selects = vec![self.select("")?];
        while let Some(operator) = self.eat_any(&SET_OPERATORS) {
            self.scopes.truncate(outer.0);
            selects.push(self.select(operator)?);
        }
        self.unify_columns(&mut selects)?;
        for Select { head, items, tail } in &selects {
            let items = items.iter().enumerate().map(|(at, it)| format!("{} AS c{at}", it.sql));
            sql += &format!("{head} {}{tail} ", Vec::from_iter(items).join(", "));
        }
        let items = &selects[0].items;
        if self.eat("order by") {
            sql += &format!("ORDER BY {}", self.list(|this| this.sort_key(items))?.join(", "));
        }
        sql += &self.limit()?;
        self.scopes.truncate(outer.0);
        self.named_queries.truncate(outer.1);
        Ok((sql, items.iter().map(|item| (item.name.clone(), item.ty)).collect()))
    }

    pub(super) fn sees_subquery(&self) -> bool {
        self.sees(0, "(") && (self.sees(1, "select") || self.sees(1, "with"))
    }

    /// Parses a query in parentheses.
    pub(super) fn subquery(&mut self) -> Result<(String, Vec<(String, Type)>)> {
        self.expect("(")?;
        let (sql, columns) = self.nested(Self::query)?;
        self.expect(")")?;
        Ok((format!("({sql})"), columns))
    }

    fn named_query(&mut self) -> Result<String> {
        let name = self.name()?.to_owned();
        self.expect("as")?;
        let (sql, columns) = self.subquery()?;
        let id = self.next_id();
        self.named_queries.push(Table { name, id: id.clone(), columns });
        Ok(format!("{id} AS {sql}"))
    }

    fn next_id(&mut self) -> String {
        self.tables_named += 1;
        format!("t{}", self.tables_named)
    }

    /// Leaves the SELECT's tables in scope, for ORDER BY.
    fn select(&mut self, operator: &str) -> Result<Select> {
        self.expect("select")?;
        let head =
            format!("{operator} SELECT {}", self.eat_any(&["distinct", "all"]).unwrap_or(""));
        // The items refer to the FROM clause, so that is translated first.
        let (items_start, items_end) = (self.at, self.find_from());
        let (mut tail, mut tables) = (String::new(), Vec::new());
        if let Some(from) = items_end {
            self.at = from + 1;
            tail = self.tables(&mut tables)?;
        }
        let tables_end = std::mem::replace(&mut self.at, items_start);
        self.scopes.push(tables);
        let mut items = Vec::new();
        self.list(|this| this.item(&mut items))?;
        if items_end.is_some() {
            self.expect("from")?;
            self.at = tables_end;
        }
        if self.eat("where") {
            tail += &format!(" WHERE {}", self.typed(Type::Bool)?.sql);
        }
        if self.eat("group by") {
            tail += &format!(" GROUP BY {}", join(&self.list(|this| this.group_key(&items))?));
        }
        if self.eat("having") {
            tail += &format!(" HAVING {}", self.typed(Type::Bool)?.sql);
        }
        Ok(Select { head, items, tail })
    }

    /// The position of the current SELECT's FROM keyword.
    fn find_from(&self) -> Option<usize> {
        let mut depth = 0_usize;
        for (at, token) in self.tokens.iter().enumerate().skip(self.at) {
            if token.is("(") {
                depth += 1;
            } else if token.is(")") {
                depth = depth.checked_sub(1)?;
            } else if depth == 0 && token.is("select") {
                return None;
            } else if depth == 0 && token.is("from") && !self.tokens[at - 1].is("distinct") {
                return Some(at);
            }
        }
        None
    }

    fn item(&mut self, items: &mut Vec<Expr>) -> Result<()> {
        let is_qualified = self.sees(1, ".") && self.sees(2, "*");
        if is_qualified || self.sees(0, "*") {
            let name = if is_qualified { Some(self.name()?) } else { None };
            let before = items.len();
            let scope = self.scopes.last().into_iter().flatten();
            for table in scope.filter(|table| name.is_none_or(|name| table.name == name)) {
                items.extend((0..table.columns.len()).map(|at| table.column(at)));
            }
            if items.len() == before {
                return Err(Error::new(code::UNDEFINED_TABLE, "* matches no table in FROM"));
            }
            self.at += 1 + usize::from(is_qualified);
        } else {
            let item = self.expression()?;
            items.push(match self.alias()? {
                Some(alias) => item.named(alias),
                None => item,
            });
        }
        if items.len() > COLUMNS_MAX {
            return Err(Error::too_large("the select list", COLUMNS_MAX, "columns"));
        }
        Ok(())
    }

    fn tables(&mut self, tables: &mut Vec<Table>) -> Result<String> {
        let mut sql = format!(" FROM {}", self.table(tables)?);
        loop {
            if self.eat_any(&[",", "cross join"]).is_some() {
                sql += &format!(", {}", self.table(tables)?);
            } else if let Some(join) = self.eat_any(&JOINS) {
                let table = self.table(tables)?;
                self.expect("on")?;
                self.scopes.push(std::mem::take(tables));
                sql += &format!(" {join} {table} ON {}", self.typed(Type::Bool)?.sql);
                *tables = self.scopes.pop().unwrap_or_default();
            } else {
                return Ok(sql);
            }
        }
    }

    fn table(&mut self, tables: &mut Vec<Table>) -> Result<String> {
        if tables.len() == TABLES_MAX {
            return Err(Error::too_large("the FROM clause", TABLES_MAX, "tables"));
        }
        let source = if self.sees(0, "(") {
            let (sql, columns) = self.subquery()?;
            Table { name: String::new(), id: sql, columns }
        } else {
            let name = self.name()?;
            self.find_table(name)?
        };
        let (name, id) = (self.alias()?.map_or(source.name, str::to_owned), self.next_id());
        let sql = format!("{} AS {id}", source.id);
        tables.push(Table { name, id, columns: source.columns });
        Ok(sql)
    }

    fn find_table(&self, name: &str) -> Result<Table> {
        if let Some(query) = self.named_queries.iter().rfind(|query| query.name == name) {
            return Ok(query.clone());
        }
        let Some(view) = VIEWS.iter().find(|view| view.name == name) else {
            let views = VIEWS.map(|view| view.name).join(", ");
            let message = format!("relation {} does not exist; there are {views}", quoted(name));
            return Err(Error::new(code::UNDEFINED_TABLE, message));
        };
        let columns = view.columns.iter().map(|&(name, ty)| (name.to_owned(), ty)).collect();
        Ok(Table { name: name.to_owned(), id: view.name.to_owned(), columns })
    }

    /// Gives each column of a set operation one type.
    fn unify_columns(&mut self, selects: &mut [Select]) -> Result<()> {
        let width = selects[0].items.len();
        if selects.iter().any(|select| select.items.len() != width) {
            let message = "each query of a UNION or EXCEPT must have the same number of columns";
            return Err(Error::new(code::SYNTAX, message));
        }
        for at in 0..width {
            let column = self.unify(selects.iter().map(|it| it.items[at].clone()).collect())?;
            selects.iter_mut().zip(column).for_each(|(select, item)| select.items[at] = item);
        }
        Ok(())
    }

    /// If a key is just the name of a result column, consumes it and returns the column's number.
    fn result_column(&mut self, items: &[Expr]) -> Option<Expr> {
        let is_alone = self.peek(1).is_none() || AFTER_KEY.iter().any(|text| self.sees(1, text));
        let name = self.peek_name().filter(|_| is_alone)?;
        let at = items.iter().position(|item| item.name == name)?;
        self.at += 1;
        Some(Expr::new((at + 1).to_string(), Type::Int))
    }

    /// GROUP BY prefers input columns to result columns; ORDER BY does the opposite.
    fn group_key(&mut self, items: &[Expr]) -> Result<Expr> {
        let is_input = self.peek_name().is_some_and(|name| self.column(None, name).is_ok());
        let column = if is_input { None } else { self.result_column(items) };
        column.map_or_else(|| self.expression(), Ok)
    }

    fn sort_key(&mut self, items: &[Expr]) -> Result<String> {
        let key = self.result_column(items).map_or_else(|| self.expression(), Ok)?;
        let direction = self.eat_any(&["asc", "desc"]).unwrap_or("asc");
        let default = if direction == "asc" { "nulls last" } else { "nulls first" };
        let nulls = self.eat_any(&["nulls first", "nulls last"]).unwrap_or(default);
        Ok(format!("{} {direction} {nulls}", key.sql))
    }

    fn limit(&mut self) -> Result<String> {
        let (mut limit, mut offset) = (None, None);
        while let Some(clause) = self.eat_any(&["limit all", "limit", "offset"]) {
            match clause {
                "limit" => limit = Some(self.typed(Type::Int)?.sql),
                "offset" => offset = Some(self.typed(Type::Int)?.sql),
                _ => limit = None,
            }
        }
        Ok(match (limit, offset) {
            (limit, Some(offset)) => {
                format!(" LIMIT {} OFFSET {offset}", limit.as_deref().unwrap_or("-1"))
            }
            (limit, None) => limit.map_or(String::new(), |limit| format!(" LIMIT {limit}")),
        })
    }
}
