//! `trefoil config get`.

use anyhow::{Result, bail};
use clap::Args;
use serde_json::{Value, json};
use trefoil_clock::SortedMap;
use trefoil_server::terminal::escape;
use trefoil_status::record::{Record, text};

use crate::all_nodes::{Node, connect_all, reason};
use crate::output::print;
use crate::paint::{Look, usual};
use crate::target::AskOptions;

const HIDDEN: &str = "(hidden)";

#[derive(Args, Debug)]
pub(crate) struct GetOptions {
    /// Names of parameters, or glob patterns such as 'backup-*'.
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    ask: AskOptions,
}

/// One node's values by parameter, or the reason why it gave none.
type Values = Result<SortedMap<String, String>, String>;

pub(super) fn run(options: &GetOptions) -> Result<()> {
    for name in &options.names {
        super::set::check_readable(name)?;
    }
    let mut nodes = connect_all(&options.ask.target, None)?;
    let values: Vec<Values> = nodes.iter_mut().map(|node| ask(node, &options.names)).collect();
    let rows = Vec::from_iter(nodes.iter().zip(&values));
    if options.ask.json {
        print(&format!("{:#}\n", Value::from_iter(rows.iter().map(|row| as_json(row.0, row.1)))))?;
    } else {
        print(&table(&rows))?;
    }
    let failed = |(node, values): &(&Node, &Values)| {
        Some(format!("{}: {}", node.label(), values.as_ref().err()?))
    };
    let failures: Vec<String> = rows.iter().filter_map(failed).collect();
    if !failures.is_empty() {
        bail!("{} of {} nodes gave no value:\n{}", failures.len(), rows.len(), failures.join("\n"));
    }
    Ok(())
}

fn ask(node: &mut Node, names: &[String]) -> Values {
    let connection = node.connection.as_mut().map_err(|why| why.clone())?;
    let words =
        Vec::from_iter(["CONFIG", "GET"].into_iter().chain(names.iter().map(String::as_str)));
    let reply = connection.ask(&words).map_err(reason)?;
    let fields = Record::new(&reply).fields().into_iter();
    Ok(fields.map(|(name, value)| (name, text(value).unwrap_or_default())).collect())
}

/// A parameter that only a later release has may be a secret too.
fn shown<'v>(name: &str, value: &'v str) -> &'v str {
    let name = name.as_bytes();
    let is_secret = trefoil_config::find(name).is_none() || trefoil_config::is_secret(name);
    if is_secret && !value.is_empty() { HIDDEN } else { value }
}

fn as_json(node: &Node, values: &Values) -> Value {
    let all = values.iter().flatten();
    let parameters: SortedMap<&String, &str> =
        all.map(|(name, it)| (name, shown(name, it))).collect();
    let error = values.as_ref().err();
    json!({ "name": node.name, "address": node.address, "parameters": parameters, "error": error })
}

fn table(rows: &[(&Node, &Values)]) -> String {
    let mut by_name: SortedMap<&str, Vec<(&Node, &str)>> = SortedMap::new();
    for (node, values) in rows {
        for (name, value) in values.iter().flatten() {
            by_name.entry(name).or_default().push((node, value));
        }
    }
    let (mut lines, mut differing) = (Vec::new(), Vec::new());
    for (name, values) in by_name {
        differing.extend(values.iter().any(|(_, value)| *value != values[0].1).then_some(name));
        for (node, value) in values {
            let value = if value.is_empty() { "\"\"" } else { shown(name, value) };
            let cells = [name, node.name.as_str(), node.address.as_str(), value];
            lines.push(cells.map(|cell| usual(escape(cell))));
        }
    }
    let mut page = Look::of_stdout().table(["parameter", "node", "address", "value"], &lines);
    if !differing.is_empty() {
        page.push_str(&format!("\nThe nodes differ in {}.\n", escape(&differing.join(", "))));
    }
    page
}
