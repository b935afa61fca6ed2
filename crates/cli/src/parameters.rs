//! Renders the parameter registry as help text, as clap options and as docs/configuration.md.

use clap::Arg;
use trefoil_config::{Change, Parameter, Place, SECTIONS, Shape};

const INTRODUCTION: &str = "\
# Configuration reference

<!-- Generated: cargo run -q -- generate config-reference > docs/configuration.md -->

Most deployments need only the [essential settings](#essential-settings). Each parameter has the same name in four places:

| Place | Example |
|---|---|
| Configuration file (`--config FILE`) | `maxmemory 2gb` |
| [Environment](deployment.md#environment-variables), which overrides the file | `TREFOIL_MAXMEMORY=2gb` |
| Command line, which overrides both | `trefoil server --maxmemory 2gb` |
| A running node, unless the parameter is marked *start-up only* | `CONFIG SET maxmemory 2gb` |

The file uses Redis's syntax: one `name value` per line, `#` for comments and `\"\"` for an empty value.
A line of the form `name = value` uses [PostgreSQL's syntax](replication-for-postgresql-users.md#settings) instead.
Sizes are in bytes and accept the suffixes `k`, `m`, `g`, `t` (powers of 1000) and `kb`, `mb`, `gb`, `tb` (powers of 1024). `1.5gb`, `1.5GiB` and `1536Mi` are the same size.

`CONFIG SET` changes one node, and `CONFIG REWRITE` saves its settings to the file; `trefoil config set` changes all nodes.
Policies such as `acks` and `fsync` belong to the whole cluster: change them with `KEYSPACE ALTER` or `trefoil keyspace alter`.

The tables give the accepted values in parentheses. Without them, a parameter takes values like its default: `yes` or `no`, an integer of 0 or more, or text.
";

const IGNORED: &str = "
## Redis parameters without effect

These are accepted and returned by `CONFIG GET`, so that existing configuration files and tools work.

| Parameters (default) | Reason |
|---|---|
";

const FIXED: &str = "
## Redis parameters with a fixed value

`CONFIG SET` refuses any other value. At start-up, another value is [ignored or refused](redis-configuration.md), depending on the parameter.

| Parameters (value) | Reason |
|---|---|
";

/// The parameters that most deployments set. They are listed first, and not in their sections.
const ESSENTIAL: [&str; 11] = [
    "bind",
    "port",
    "data-dir",
    "requirepass",
    "maxmemory",
    "maxmemory-policy",
    "fsync",
    "peer",
    "join",
    "peer-secret",
    "backup-to",
];

/// The parameters that have an effect, by section.
fn sections() -> impl Iterator<Item = (&'static str, Vec<&'static Parameter>)> {
    let essential = ESSENTIAL
        .map(|name| trefoil_config::all().find(|it| it.name == name).expect("it is a parameter"));
    let others = SECTIONS.iter().map(|(title, parameters)| {
        let others =
            parameters.iter().filter(has_effect).filter(|it| !ESSENTIAL.contains(&it.name));
        (*title, others.collect::<Vec<_>>())
    });
    [("Essential settings", essential.to_vec())]
        .into_iter()
        .chain(others)
        .filter(|it| !it.1.is_empty())
}

fn has_effect(parameter: &&Parameter) -> bool {
    !matches!(parameter.place, Place::Remembered | Place::Fixed(_))
}

/// The parameter list of `trefoil server --help`.
pub(crate) fn help() -> String {
    let mut text = String::new();
    for (title, parameters) in sections() {
        text.push_str(&format!("\n{title}:\n"));
        text.extend(parameters.into_iter().map(help_entry));
    }
    text
}

fn help_entry(parameter: &Parameter) -> String {
    let Parameter { name, shape, doc, .. } = parameter;
    format!("  --{name} <{}> [default: {}]\n      {doc}\n", values(*shape), default(parameter))
}

/// The parameters as options, for completions and man pages.
pub(crate) fn options() -> impl Iterator<Item = Arg> {
    trefoil_config::all().filter(has_effect).map(
        |&Parameter { name, shape, doc, default, .. }| {
            let option = Arg::new(name).long(name).value_name("VALUE").help(doc);
            let option = if default.is_empty() { option } else { option.default_value(default) };
            match shape {
                Shape::Word(words) => option.value_parser(words.to_vec()),
                Shape::Switch(off, on) => option.value_parser([off, on]),
                _ => option,
            }
        },
    )
}

/// The contents of docs/configuration.md.
pub(crate) fn markdown() -> String {
    let mut text = String::from(INTRODUCTION);
    for (title, parameters) in sections() {
        text.push_str(&format!(
            "\n## {title}\n\n| Parameter | Default (values) | Description |\n|---|---|---|\n"
        ));
        for alike in parameters.chunk_by(|one, next| one.doc == next.doc) {
            text.push_str(&row(alike[0], alike[0].doc));
            let reference = format!("Like `{}`.", alike[0].name);
            text.extend(alike[1..].iter().map(|it| row(it, &reference)));
        }
    }
    let ignored = rows_by_reason(|it| matches!(it.place, Place::Remembered).then_some(it.doc));
    let fixed = rows_by_reason(|it| match it.place {
        Place::Fixed(reason) => Some(reason),
        _ => None,
    });
    text + IGNORED + &ignored + FIXED + &fixed
}

fn row(parameter: &Parameter, description: &str) -> String {
    let is_like_default = match parameter.shape {
        Shape::Switch(_, on) => on == "yes",
        Shape::Integer(0, max) => max >= i64::from(i32::MAX),
        Shape::Text | Shape::Checked(_) => parameter.default.parse::<i64>().is_err(),
        _ => false,
    };
    let mut cell = format!("`{}`", default(parameter));
    if !is_like_default {
        cell.push_str(&format!(" ({})", values(parameter.shape)));
    }
    let mark = if parameter.change == Change::AtRuntime { "" } else { " *Start-up only.*" };
    let description = description.replace('|', "\\|");
    format!("| {} | {cell} | {description}{mark} |\n", names(parameter, ", "))
}

/// A row for each reason that `reason_of` gives, with its parameters and their defaults.
fn rows_by_reason(reason_of: fn(&Parameter) -> Option<&'static str>) -> String {
    let mut rows: Vec<(&str, String)> = Vec::new();
    for parameter in trefoil_config::all() {
        let Some(reason) = reason_of(parameter) else { continue };
        let entry = format!("{} ({})", names(parameter, " or "), default(parameter));
        match rows.iter_mut().find(|row| row.0 == reason) {
            Some((_, entries)) => entries.push_str(&format!(", {entry}")),
            None => rows.push((reason, entry)),
        }
    }
    rows.iter().map(|(reason, entries)| format!("| {entries} | {reason} |\n")).collect()
}

fn names(parameter: &Parameter, separator: &str) -> String {
    parameter.names().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(separator)
}

fn default(parameter: &Parameter) -> &'static str {
    if parameter.default.is_empty() { "\"\"" } else { parameter.default }
}

/// Describes the accepted values. Upper bounds that only reflect an integer's width are omitted.
fn values(shape: Shape) -> String {
    match shape {
        Shape::Switch(off, on) => format!("{on}, {off}"),
        Shape::Word(words) => words.join(", "),
        Shape::Integer(min, _) if min <= i64::from(i32::MIN) => "integer".into(),
        Shape::Integer(min, max) if max >= i64::from(i32::MAX) => format!("{min} or more"),
        Shape::Integer(min, max) => format!("{min} to {max}"),
        Shape::Memory(0, i64::MAX) => "size".into(),
        Shape::Memory(min, i64::MAX) => format!("size, {min} or more"),
        Shape::Memory(min, max) => format!("size, {min} to {max}"),
        Shape::Text | Shape::Checked(_) => "text".into(),
        Shape::Mode => "octal mode".into(),
        Shape::SavePoints => "SECONDS CHANGES ...".into(),
        Shape::OutputLimits => "CLASS HARD SOFT SECONDS ...".into(),
    }
}
