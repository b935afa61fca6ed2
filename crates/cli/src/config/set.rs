//! `trefoil config set`.
//!
//! All connections are opened before the first change, so a new password locks out none of them.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use trefoil_config::settings::Settings;
use trefoil_config::{Change, ConfigError, Parameter, find, is_secret};
use trefoil_status::record::text;
use trefoil_wire::refusal::Effect;

use crate::all_nodes::{Node, connect_all, reason};
use crate::connection::{AskError, Connection, Connector};
use crate::progress::say;
use crate::target::Target;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The options of `trefoil keyspace alter`. Some of them are also parameters.
const POLICIES: [&str; 13] = [
    "acks",
    "ack-level",
    "on-lost-acks",
    "fsync",
    "r",
    "w",
    "sloppy",
    "ordered-writes",
    "n",
    "failover",
    "failover-timeout",
    "leader-zones",
    "max-loss",
];

pub(super) const EXAMPLES: &str = "\
Examples:
  trefoil config set maxmemory 4gb maxmemory-policy allkeys-lru
  trefoil config set --rewrite loglevel warning
  trefoil config set requirepass - < password.txt";

#[derive(Args, Debug)]
pub(crate) struct SetOptions {
    /// Parameters, each followed by its value. For a secret, `-` reads a line from standard input.
    #[arg(value_names = ["NAME", "VALUE"], num_args = 2.., required = true, allow_negative_numbers = true)]
    words: Vec<String>,
    /// Also save the settings to each node's configuration file, as CONFIG REWRITE does.
    #[arg(long)]
    rewrite: bool,
    /// Change the reachable nodes even if others are not. The exit code is then still 1.
    #[arg(long)]
    skip_unreachable: bool,
    #[command(flatten)]
    target: Target,
}

/// The result on one node, with the reason of a failure.
enum Outcome {
    Done,
    NotSaved(String),
    NotChanged(String),
    /// The connection failed after the command was sent.
    Unknown(String),
}

pub(super) fn run(options: &SetOptions) -> Result<()> {
    let pairs = pairs(&options.words).context("nothing was changed")?;
    let other_login = new_login(&options.target, &pairs)?;
    let mut nodes = connect_all(&options.target, other_login).context("nothing was changed")?;
    check_nodes(&mut nodes, options)?;
    // After an interruption, the same command can then still log in there.
    nodes.sort_by_key(|node| node.is_target);
    let mut command = vec!["CONFIG", "SET"];
    command.extend(pairs.iter().flat_map(|(name, value)| [*name, value.as_str()]));
    let (count, mut failures, mut is_first) = (nodes.len(), Vec::new(), true);
    for (at, node) in nodes.iter_mut().enumerate() {
        let outcome = match &mut node.connection {
            Ok(connection) => change(connection, &command, options.rewrite),
            Err(why) => Outcome::NotChanged(why.clone()),
        };
        let label = node.label();
        let result = match &outcome {
            Outcome::NotChanged(why) if is_first && node.connection.is_ok() => {
                bail!("nothing was changed: {label} replied: {why}");
            }
            Outcome::Done if options.rewrite => "changed and saved".into(),
            Outcome::Done => "changed".into(),
            Outcome::NotSaved(why) => format!("changed, but not saved: {why}"),
            Outcome::NotChanged(why) => format!("not changed: {why}"),
            Outcome::Unknown(why) => format!("may not have been changed: {why}"),
        };
        is_first &= node.connection.is_err();
        say(&format!("[{}/{count}] {label}: {result}", at + 1));
        failures.extend((!matches!(outcome, Outcome::Done)).then(|| format!("{label}: {result}")));
    }
    ensure!(
        failures.is_empty(),
        "the change is incomplete on {} of {count} nodes; fix the cause and repeat the command\n{}",
        failures.len(),
        failures.join("\n")
    );
    let names = Vec::from_iter(pairs.iter().map(|(name, _)| *name)).join(", ");
    let restart = match options.rewrite {
        true => {
            "At a restart, flags, environment variables and secret files override the saved value."
        }
        false => "A restart undoes this, unless you also change the nodes' configuration.",
    };
    say(&format!("Set {names} on all nodes. {restart}"));
    Ok(())
}

/// Checks the names and values. An error never quotes a word that may be part of a secret.
fn pairs(words: &[String]) -> Result<Vec<(&'static str, String)>> {
    let (given, rest) = words.as_chunks::<2>();
    ensure!(rest.is_empty(), "expected one value after each name; quote a value that has spaces");
    let mut pairs: Vec<(&'static str, String)> = Vec::new();
    for [name, value] in given {
        let parameter = find(name.as_bytes());
        if let Some(policy) = policy(name) {
            bail!(
                "{policy} is a policy of the whole cluster; change it with `trefoil keyspace alter \
                 default {policy}={value}`"
            );
        }
        let Some(&Parameter { name, change, .. }) = parameter else {
            match pairs.iter().find(|(earlier, _)| is_secret(earlier.as_bytes())) {
                Some((secret, _)) => bail!("a word after the value of {secret} is no parameter"),
                None => bail!("there is no parameter {name}"),
            }
        };
        ensure!(
            change == Change::AtRuntime,
            "{name} is only read at start-up; change it in each node's configuration, and restart \
             the nodes one at a time"
        );
        let is_piped = value == "-" && is_secret(name.as_bytes());
        let value = if is_piped { read_secret(name)? } else { value.clone() };
        pairs.push((name, value));
    }
    let bytes = Vec::from_iter(pairs.iter().map(|(name, it)| (name.as_bytes(), it.as_bytes())));
    trefoil_config::put(&Settings::default(), &bytes).map_err(|error| match error {
        ConfigError::Refused { name, reason } => anyhow!("invalid {name}: {reason}"),
        other => other.into(),
    })?;
    Ok(pairs)
}

fn policy(name: &str) -> Option<&'static str> {
    let name = find(name.as_bytes()).map_or(name, |parameter| parameter.name);
    POLICIES.into_iter().find(|policy| policy.eq_ignore_ascii_case(name))
}

/// Fails unless a name or glob pattern matches a parameter.
pub(super) fn check_readable(pattern: &str) -> Result<()> {
    if !trefoil_config::get(&Settings::default(), pattern.as_bytes()).is_empty() {
        return Ok(());
    }
    match policy(pattern) {
        Some(policy) => bail!("{policy} is a policy; see `trefoil keyspace show`"),
        None => bail!("no parameter matches {pattern}"),
    }
}

/// An empty line is refused, because it would turn authentication off unnoticed.
fn read_secret(name: &str) -> Result<String> {
    let mut line = String::new();
    io::stdin().read_line(&mut line).context("cannot read standard input")?;
    let secret = line.trim_end_matches(['\r', '\n']);
    ensure!(!secret.is_empty(), "standard input has no value for {name}");
    Ok(secret.into())
}

/// The login for the nodes on which an earlier, interrupted run has changed the password.
fn new_login(target: &Target, pairs: &[(&str, String)]) -> Result<Option<Connector>> {
    let connector = target.connector()?;
    let password = pairs.iter().find(|(name, _)| *name == "requirepass");
    Ok(password
        .map(|(_, password)| Connector { login: Some((None, password.clone())), ..connector }))
}

/// Fails if the change cannot reach every node, or cannot be saved there.
fn check_nodes(nodes: &mut [Node], options: &SetOptions) -> Result<()> {
    let unreachable =
        |node: &Node| Some(format!("{}: {}", node.label(), node.connection.as_ref().err()?));
    let unreachable: Vec<String> = nodes.iter().filter_map(unreachable).collect();
    ensure!(
        unreachable.is_empty() || options.skip_unreachable,
        "nothing was changed, because {} of {} nodes cannot be reached; start or remove them, or \
         pass --skip-unreachable\n{}",
        unreachable.len(),
        nodes.len(),
        unreachable.join("\n")
    );
    for node in nodes.iter_mut().filter(|_| options.rewrite) {
        let Ok(connection) = &mut node.connection else { continue };
        let info = connection.ask(&["INFO", "server"]).map_err(reason);
        let info = info.map_err(|why| anyhow!("nothing was changed: {}: {why}", node.label()))?;
        ensure!(
            !text(&info).unwrap_or_default().lines().any(|line| line == "config_file:"),
            "nothing was changed, because {} has no configuration file for --rewrite",
            node.label()
        );
    }
    Ok(())
}

fn change(connection: &mut Connection, command: &[&str], rewrites: bool) -> Outcome {
    match connection.ask_within(TIMEOUT, command) {
        Err(AskError::Refused(why)) if Effect::of(&why) == Effect::NotRun => {
            Outcome::NotChanged(why)
        }
        Err(error) => Outcome::Unknown(reason(error)),
        Ok(_) if !rewrites => Outcome::Done,
        Ok(_) => match connection.ask_within(TIMEOUT, &["CONFIG", "REWRITE"]) {
            Ok(_) => Outcome::Done,
            Err(error) => Outcome::NotSaved(reason(error)),
        },
    }
}
