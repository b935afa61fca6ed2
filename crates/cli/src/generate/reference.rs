//! Renders the command line definition as docs/cli.md.
//!
//! The server's parameters are in docs/configuration.md. The connection options appear once, and
//! so do the options that a command's subcommands share. Passages that a guide has too become a
//! link to it.

use clap::{Arg, Args as _, Command};

use super::covered::Covered;
use crate::target::Target;

const INTRODUCTION: &str = "\
# Command-line reference

<!-- Generated: cargo run -q -- generate cli-reference > docs/cli.md -->

The `trefoil` program is both the server and all of its tools. `trefoil --version` prints its version, and `--help` after any command prints the text on this page, with more examples.
Without a command, it starts one node on 127.0.0.1:6379 that keeps its data in `./trefoil-data`. `trefoil redis.conf` and `trefoil --port 7000` are short for `trefoil server` with those arguments.
Arguments are listed in their order: `<NAME>` is required, and `[NAME]` is optional. A command with required options has a usage line that shows them.

## Commands

| To | Use |
|---|---|
| Run a process | [`server`](#trefoil-server), [`witness`](#trefoil-witness), [`proxy`](#trefoil-proxy), [`memcached`](#trefoil-memcached) |
| Inspect a cluster | [`status`](#trefoil-status), [`console`](#trefoil-console), [`healthcheck`](#trefoil-healthcheck), [`key`](#trefoil-key), [`top`](#trefoil-top) |
| Start or change a cluster | [`cluster`](#trefoil-cluster), [`failover`](#trefoil-failover), [`keyspace`](#trefoil-keyspace), [`home`](#trefoil-home), [`region`](#trefoil-region), [`config`](#trefoil-config) |
| Recover from a failure | [`diverged`](#trefoil-diverged), [`receipts`](#trefoil-receipts), [`repair`](#trefoil-repair), [`scrub`](#trefoil-scrub), [`log`](#trefoil-log) |
| Move data | [`backup`](#trefoil-backup), [`import`](#trefoil-import), [`export`](#trefoil-export), [`changes`](#trefoil-changes), [`migrate`](#trefoil-migrate), [`convert`](#trefoil-convert) |
| Measure speed, or generate completions | [`bench`](#trefoil-bench), [`generate`](#trefoil-generate) |

## Exit codes

| Code | Meaning |
|---|---|
| 0 | The command succeeded, or the server was stopped cleanly. |
| 1 | The command failed or was refused, and printed the reason. This includes an invalid server parameter. |
| 2 | A command or option is unknown, missing or invalid. |

[`trefoil status`](#trefoil-status) and [`trefoil repair`](#trefoil-repair) also report their findings in the exit code, so 2 from `trefoil status` can also mean that the cluster is down.
[Troubleshooting](troubleshooting.md#a-node-does-not-start) lists the common reasons why a server refuses to start.

## Environment variables

| Variable | Read by | Effect |
|---|---|---|
| `TREFOIL_` and a parameter's name, such as `TREFOIL_DATA_DIR` | `server`, `witness`, `proxy`, `memcached` | [Sets the parameter](deployment.md#environment-variables). |
| `TREFOIL_CONFIG` | The same commands, and `healthcheck` | The default for `--config`. |
| `TREFOIL_PORT`, `TREFOIL_USERNAME`, `TREFOIL_PASSWORD` or else `REDISCLI_AUTH`, `TREFOIL_PASSWORD_FILE` | Commands that connect to a cluster | Defaults for the [connection options](#connection-options). |
| `AWS_*`, `GOOGLE_*`, `AZURE_*` | `server`, `backup`, `cluster replace-shard` | Credentials and endpoints for [backups](backup.md) in object storage. |
| `NOTIFY_SOCKET` | `server`, `witness`, `proxy`, `memcached` | Set by systemd. With the `supervised` parameter, the process reports its state there. |
| `SSL_CERT_FILE`, `SSL_CERT_DIR` | Commands with `--tls` | On Linux, replace the system's CAs. |
| `NO_COLOR` | All commands | Turns off colors. |

## Connection options

Commands that act on a running cluster connect to the client port of any one node, and discover the others from it. These are equivalent:

```text
trefoil status --host db-1 --port 6380 --password secret --tls
trefoil status -h db-1 -p 6380 -a secret --tls
trefoil status db-1:6380 -a secret --tls
trefoil status -u rediss://:secret@db-1:6380
```

Write `-h HOST:PORT` where the address could mean something else: with `failover`, `cluster add-shard` and commands that take arguments. `-h` as the last word prints the help.
";

/// The contents of docs/cli.md.
pub(super) fn markdown(trefoil: Command) -> String {
    let mut trefoil = trefoil.disable_help_subcommand(true);
    trefoil.build();
    let mut connection = Target::augment_args(Command::new("connection"));
    connection.build();
    let connection = visible_arguments(&connection);

    let mut text = format!("{INTRODUCTION}\n");
    text.extend(connection.iter().map(|it| item(it)));
    for command in trefoil.get_subcommands() {
        let shared = shared_options(command, &connection);
        let name = command.get_name();
        assert!(INTRODUCTION.contains(&link(command)), "the table of commands lacks `{name}`");
        text.push_str(&section(command, "##", &connection, (name, &[])));
        if !shared.is_empty() {
            text.push_str(&format!("\n### Shared `{name}` options\n"));
            text.push_str(&argument_lists(&shared, ""));
        }
        for subcommand in command.get_subcommands() {
            assert!(!subcommand.has_subcommands(), "the page shows two levels of commands");
            text.push_str(&section(subcommand, "###", &connection, (name, &shared)));
        }
    }
    text
}

/// The options that several subcommands of `command` describe alike. One whose description is
/// hardly longer than a link stays in each of them.
fn shared_options<'a>(command: &'a Command, connection: &[&Arg]) -> Vec<&'a Arg> {
    let (mut seen, mut shared) = (Vec::new(), Vec::new());
    for option in command.get_subcommands().flat_map(visible_arguments) {
        if option.is_positional() || is_among(connection, option) || item(option).len() < 50 {
            continue;
        }
        if is_among(&seen, option) && !is_among(&shared, option) {
            shared.push(option);
        }
        seen.push(option);
    }
    shared
}

fn is_among(arguments: &[&Arg], argument: &Arg) -> bool {
    arguments.iter().any(|it| {
        it.get_id() == argument.get_id()
            && it.get_help_heading() == argument.get_help_heading()
            && it.get_help() == argument.get_help()
            && it.get_default_values() == argument.get_default_values()
    })
}

/// The section of one command. It links to the options in `connection`, and to those that it
/// shares with the other subcommands of `parent`.
fn section(
    command: &Command,
    heading: &str,
    connection: &[&Arg],
    (parent, shared): (&str, &[&Arg]),
) -> String {
    let mut text = format!("\n{heading} `{}`\n", full_name(command));
    let about = command.get_long_about().or(command.get_about());
    let notes = command.get_after_long_help().or(command.get_after_help());
    let help = [
        about.map(|it| sentence(&it.to_string())).unwrap_or_default(),
        notes.map(ToString::to_string).unwrap_or_default(),
    ];
    let covered = Covered::of(full_name(command));
    let [about, notes] = match covered {
        Some(covered) => covered.remove_from(help),
        None => help,
    };
    text.push_str(&paragraphs(&about));
    if let Some(covered) = covered {
        text.push_str(&format!("\nSee {}.\n", covered.guide));
    }
    let usage = command.clone().render_usage().to_string();
    let forms: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    // The list of arguments already shows the positional ones.
    if usage.contains("--") {
        text.push_str(&code_block(&forms));
    }

    let (mut own, mut names, mut connects) = (Vec::new(), Vec::new(), false);
    for argument in visible_arguments(command) {
        match argument.get_long() {
            _ if is_among(connection, argument) => connects = true,
            Some(long) if is_among(shared, argument) => names.push(format!("`--{long}`")),
            _ => own.push(argument),
        }
    }
    let mut links = String::new();
    if !names.is_empty() {
        links = format!("* [Shared options](#shared-{parent}-options): {}\n", names.join(", "));
    }
    if connects {
        links.push_str("* [Connection options](#connection-options)\n");
    }
    if usage.contains("--NAME VALUE") {
        links.push_str("* [Parameters](configuration.md), as `--NAME VALUE`\n");
    }
    text.push_str(&argument_lists(&own, &links));
    text.push_str(&paragraphs(&notes));
    let subcommands: Vec<String> = command.get_subcommands().map(link).collect();
    if !subcommands.is_empty() {
        text.push_str(&format!("\nSubcommands: {}.\n", subcommands.join(", ")));
    }
    text
}

fn link(command: &Command) -> String {
    format!("[`{}`](#{})", command.get_name(), full_name(command).replace(' ', "-"))
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

fn visible_arguments(command: &Command) -> Vec<&Arg> {
    command.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "help").collect()
}

/// One list of the arguments without a help heading and of `links`, then one for each heading.
fn argument_lists(arguments: &[&Arg], links: &str) -> String {
    let mut headings = vec![None];
    for heading in arguments.iter().map(|it| it.get_help_heading()) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    let mut text = String::new();
    for heading in headings {
        let group = arguments.iter().filter(|it| it.get_help_heading() == heading);
        let items: String = group.map(|it| item(it)).collect();
        match heading {
            Some(heading) => text.push_str(&format!("\n{}:\n\n{items}", prose(heading))),
            None if items.is_empty() && links.is_empty() => {}
            None => text.push_str(&format!("\n{items}{links}")),
        }
    }
    text
}

fn item(argument: &Arg) -> String {
    let short = argument.get_short().map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string);
    let (help, described_default) = split_default(&help.unwrap_or_default());
    let (mut description, mut default) = (prose(&sentence(&help)), prose(&described_default));
    if argument.get_action().takes_values() {
        let values: Vec<String> = argument
            .get_possible_values()
            .iter()
            .map(|it| format!("`{}`", it.get_name()))
            .collect();
        if !values.is_empty() && !argument.is_hide_possible_values_set() {
            description.push_str(&format!(" One of {}.", values.join(", ")));
        }
        if let Some(value) = argument.get_default_values().first() {
            default = format!("`{}`", value.to_string_lossy());
        }
    }
    if !default.is_empty() {
        description.push_str(&format!(" Default: {default}."));
    }
    format!("* {short}`{argument}`: {}\n", description.replace("\n\n", " ").replace('\n', " "))
}

/// Separates a help text from the `[default: ...]` note with which it describes a computed default.
fn split_default(help: &str) -> (String, String) {
    let parts = help.split_once(" [default: ").and_then(|(before, rest)| {
        let (default, after) = rest.split_once(']')?;
        Some((format!("{before}{after}"), default.to_string()))
    });
    parts.unwrap_or_else(|| (help.to_string(), String::new()))
}

fn code_block(lines: &[&str]) -> String {
    format!("\n```text\n{}\n```\n", lines.join("\n"))
}

/// Restores the period that clap removes from the end of a doc comment.
fn sentence(text: &str) -> String {
    if text.ends_with('.') { text.to_string() } else { format!("{text}.") }
}

/// Converts terminal help. Indented lines are aligned in columns, so they become code blocks.
fn paragraphs(help: &str) -> String {
    let mut text = String::new();
    for paragraph in help.split("\n\n") {
        let lines: Vec<&str> = paragraph.lines().collect();
        for run in lines.chunk_by(|one, next| one.starts_with("  ") == next.starts_with("  ")) {
            let columns: Vec<&str> = run.iter().filter_map(|it| it.strip_prefix("  ")).collect();
            if columns.is_empty() {
                text.push_str(&format!("\n{}\n", prose(&run.join(" "))));
            } else {
                text.push_str(&code_block(&columns));
            }
        }
    }
    text
}

/// Marks options as code and escapes Markdown's syntax, outside of existing code spans.
fn prose(help: &str) -> String {
    let convert = |(index, span): (usize, &str)| {
        if index % 2 == 1 {
            span.to_string()
        } else {
            span.split_inclusive(' ').map(word).collect()
        }
    };
    help.split('`').enumerate().map(convert).collect::<Vec<String>>().join("`")
}

fn word(text: &str) -> String {
    if !text.starts_with("--") {
        return text.replace('*', "\\*").replace('<', "\\<").replace('[', "\\[");
    }
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '-').unwrap_or(text.len());
    format!("`{}`{}", &text[..end], &text[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_become_code_and_markup_stays_text() {
        assert_eq!(prose("With --wait: '*' or `a --b *`"), "With `--wait`: '\\*' or `a --b *`");
    }

    #[test]
    fn indented_lines_keep_their_columns() {
        let expected = "\nOne two\n\nExamples:\n\n```text\na   b\n    c\n```\n";
        assert_eq!(paragraphs("One\ntwo\n\nExamples:\n  a   b\n      c"), expected);
    }

    #[test]
    fn a_described_default_is_separated_from_the_help() {
        let (help, default) = split_default("The node. [default: the best]\n\nMore.");
        assert_eq!((help.as_str(), default.as_str()), ("The node.\n\nMore.", "the best"));
    }
}
