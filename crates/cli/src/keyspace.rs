//! `trefoil keyspace list | show | alter`: shows and changes durability and replication policies.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use trefoil_status::record::{Record, text};
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection};
use crate::output::print;
use crate::paint::{Look, Tone, usual};
use crate::reply_json::{json, lines};
use crate::status::{Survey, warn_about_cross_slot};
use crate::target::{AskOptions, Target};

/// The timeout of KEYSPACE ALTER, which waits until the change is in force.
const ALTER_TIMEOUT: Duration = Duration::from_secs(30);
/// The fields that `trefoil keyspace list` shows for each keyspace.
const COLUMNS: [&str; 7] = ["name", "acks", "ack-level", "on-lost-acks", "fsync", "keys", "epoch"];

/// Keyspaces and their policies.
#[derive(Args, Debug)]
pub(crate) struct KeyspaceOptions {
    #[command(subcommand)]
    command: KeyspaceCommand,
}

#[derive(Subcommand, Debug)]
enum KeyspaceCommand {
    /// List the keyspaces with their policies.
    List(AskOptions),
    /// Show all policies and sizes of a keyspace.
    Show(ShowOptions),
    /// Change one or more policies atomically.
    #[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
    Alter(AlterOptions),
}

const EXAMPLES: &str = "\
Policies for durability and consistency:
  fsync          always (sync before replying), everysec or no
  acks           followers to wait for: async (none), semi-sync:K, cross-zone (one in another zone),
                 or sync (all in-sync followers)
  ack-level      received, flushed (on the follower's disk) or applied (visible to its readers)
  on-lost-acks   with too few followers: block (refuse writes) or degrade (keep fewer copies)
  r, w           read and write quorums: 1 to 8, quorum, local_quorum or all
  sloppy         yes lets other nodes stand in for unreachable replicas
  ordered-writes the writes that run on a primary in leaderless mode: conditional, all, or auto
                 (all, if the quorums are majorities or local_quorum)

Policies for failovers and the replication factor:
  failover       automatic, or manual (an operator starts each failover)
  failover-timeout
                 milliseconds of silence after which a leader is replaced, 500 to 60000; alter it
                 on its own
  leader-zones   the zones that may have a leader, preferred first and separated by commas, or any;
                 alter it on its own
  max-loss       records that an automatic failover may lose with acks=async, or any for no limit
  n              replicas of each key in leaderless mode, 2 to 8; alter it on its own

Examples:
  trefoil keyspace alter default acks=semi-sync:1 ack-level=flushed
  trefoil keyspace alter default fsync=always
  trefoil keyspace alter default failover=manual --host db-2";

#[derive(Args, Debug)]
struct ShowOptions {
    /// Name of the keyspace.
    #[arg(value_name = "KEYSPACE", default_value = "default")]
    name: String,
    #[command(flatten)]
    ask: AskOptions,
}

#[derive(Args, Debug)]
struct AlterOptions {
    /// Name of the keyspace.
    #[arg(value_name = "KEYSPACE")]
    name: String,
    /// Policies and their values.
    #[arg(value_name = "POLICY=VALUE", required = true)]
    policies: Vec<String>,
    /// Lower n below the number of nodes although clients make cross-slot calls, which then fail.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs a subcommand.
pub(crate) fn run(options: &KeyspaceOptions) -> Result<ExitCode> {
    let text = match &options.command {
        KeyspaceCommand::List(options) => list(options)?,
        KeyspaceCommand::Show(options) => {
            let mut connection = options.ask.target.connect()?;
            let reply = info(&mut connection, &options.ask.target, &options.name)?;
            if options.ask.json { lines(&json(&reply)) } else { shown(&reply) }
        }
        KeyspaceCommand::Alter(options) => alter(options)?,
    };
    print(&text)?;
    Ok(ExitCode::SUCCESS)
}

fn info(connection: &mut Connection, target: &Target, name: &str) -> Result<Value> {
    connection.ask(&["KEYSPACE", "INFO", name]).map_err(|error| target.explain(error))
}

fn list(options: &AskOptions) -> Result<String> {
    let target = &options.target;
    let mut connection = target.connect()?;
    let names = connection.ask(&["KEYSPACE", "LIST"]).map_err(|error| target.explain(error))?;
    let names = names.as_elements().unwrap_or_default().iter().filter_map(text);
    let all: Result<Vec<Value>> = names.map(|name| info(&mut connection, target, &name)).collect();
    let all = Value::Array(all?);
    if options.json {
        return Ok(lines(&json(&all)));
    }
    let row = |info: Record<'_>| COLUMNS.map(|name| usual(info.text(name)));
    let rows: Vec<_> = trefoil_status::record::rows(&all).into_iter().map(row).collect();
    Ok(Look::of_stdout().table(COLUMNS, &rows))
}

fn shown(reply: &Value) -> String {
    let fields = Record::new(reply).fields();
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let line = |(name, value): &(String, &Value)| {
        format!("{name:<width$}  {}\n", text(value).unwrap_or_else(|| "none".into()))
    };
    fields.iter().map(line).collect()
}

fn alter(options: &AlterOptions) -> Result<String> {
    let (name, target) = (options.name.as_str(), &options.target);
    let policies = policies(&options.policies)?;
    let mut connection = target.connect()?;
    let before = info(&mut connection, target, name)?;
    let n = policies.iter().find(|(policy, _)| policy.eq_ignore_ascii_case("n"));
    if options.force && n.is_none() {
        bail!("--force applies only to n; nothing was changed");
    }
    if let Some(n) = n.and_then(|(_, value)| value.parse::<u64>().ok())
        && let Ok(Survey { status, .. }) = Survey::of_cluster(target)
        && n < status.group_count()
    {
        warn_about_cross_slot(&status);
    }
    let mut words = vec!["KEYSPACE", "ALTER", name];
    words.extend(policies.iter().flat_map(|(policy, value)| [*policy, *value]));
    words.extend(options.force.then_some("FORCE"));
    connection
        .ask_within(ALTER_TIMEOUT, &words)
        .map_err(|error: AskError| target.explain(error))?;
    if n.is_some() {
        crate::member_table::follow(&mut connection, target)?;
    }
    // A follower applies a replicated policy at its next tick, after the leader has replied.
    let has = |info: &Value, (policy, value): &(&str, &str)| {
        Record::new(info).text(policy).eq_ignore_ascii_case(value)
    };
    let deadline = Instant::now() + Duration::from_secs(2);
    let mut after = info(&mut connection, target, name)?;
    while !policies.iter().all(|policy| has(&after, policy)) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
        after = info(&mut connection, target, name)?;
    }
    Ok(difference(&before, &after, Look::of_stdout()))
}

/// Splits each `NAME=VALUE` argument.
fn policies(words: &[String]) -> Result<Vec<(&str, &str)>> {
    let mut pairs = Vec::new();
    for word in words {
        match word.split_once('=').filter(|(name, value)| !name.is_empty() && !value.is_empty()) {
            Some(found) => pairs.push(found),
            None => bail!(
                "expected POLICY=VALUE, such as acks=semi-sync:1, but got '{word}'; nothing \
                 was changed"
            ),
        }
    }
    Ok(pairs)
}

/// Lists the policies whose values have changed.
fn difference(before: &Value, after: &Value, look: Look) -> String {
    const SIZES: [&str; 4] = ["keys", "memory", "lsn", "epoch"];
    let old = Record::new(before);
    let mut text = String::new();
    for (name, value) in Record::new(after).fields() {
        let value = trefoil_status::record::text(value).unwrap_or_else(|| "none".into());
        let was =
            old.get(&name).and_then(trefoil_status::record::text).unwrap_or_else(|| "none".into());
        if value != was && !SIZES.contains(&name.as_str()) {
            text.push_str(&format!("{name}: {was} -> {}\n", look.paint(Tone::Strong, &value)));
        }
    }
    if text.is_empty() { "nothing to change\n".into() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info_of(acks: &str, keys: i64) -> Value {
        Value::Map(vec![
            (Value::bulk("name"), Value::bulk("default")),
            (Value::bulk("acks"), Value::bulk(acks)),
            (Value::bulk("keys"), Value::Integer(keys)),
            (Value::bulk("max-loss"), Value::Null),
        ])
    }

    #[test]
    fn what_was_changed_is_shown_and_sizes_are_not() {
        let (before, after) = (info_of("async", 1), info_of("sync", 2));
        assert_eq!(difference(&before, &after, Look::Plain), "acks: async -> sync\n");
        assert_eq!(difference(&after, &after, Look::Plain), "nothing to change\n");
        assert_eq!(
            shown(&before),
            "name      default\nacks      async\nkeys      1\nmax-loss  none\n"
        );
    }

    #[test]
    fn policies_are_written_with_an_equal_sign() {
        let words = ["acks=sync".to_owned(), "max-loss=10".to_owned()];
        assert_eq!(policies(&words).expect("good"), [("acks", "sync"), ("max-loss", "10")]);
        for bad in ["acks", "=x", "acks="] {
            assert!(policies(&[bad.to_owned()]).is_err(), "{bad}");
        }
    }
}
