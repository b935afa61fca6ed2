//! `trefoil failover`: transfers leadership to another node, or previews a failover.

mod obstacle;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::Args;
use trefoil_status::Names;
use trefoil_status::record::Record;
use trefoil_status::text::{span, split_address};
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection};
use crate::member_table;
use crate::names::{find, with_names};
use crate::output::{Reader, print};
use crate::paint::{Look, Tone, usual};
use crate::progress::say;
use crate::reply_json::{json, lines};
use crate::target::Target;
use crate::view::{View, view};
use obstacle::Intent;

/// A failover may wait for a lease, for reports and for the new leader's first record.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `trefoil failover`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct FailoverOptions {
    #[command(flatten)]
    target: Target,
    /// The new leader, as a name, node ID prefix, client address or client port. [default: the
    /// best eligible node]
    ///
    /// Naming a node overrides replica-priority and leader-zones.
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// In a sharded cluster: the shard whose leader changes. [default: the shard of --to, or of
    /// the node at --port]
    #[arg(long, value_name = "SHARD", conflicts_with = "to")]
    shard: Option<u64>,
    /// Proceed even if the leader cannot hand over, the target is in another region, or
    /// acknowledged writes may be lost. Lost writes are archived when the old leader rejoins.
    #[arg(long)]
    force: bool,
    /// Dry run: show the expected result, and each node's lag and eligibility.
    #[arg(long, conflicts_with_all = ["to", "force"])]
    plan: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

const EXAMPLES: &str = "\
During a planned failover clients wait briefly instead of getting errors, and no acknowledged write
is lost. A failover that could lose writes is refused unless you pass --force.

Examples:
  trefoil failover --plan              show which nodes are eligible, and why
  trefoil failover                     hand over to the best follower
  trefoil failover --shard 2           hand over to the best follower of shard 2
  trefoil failover --to db-2           hand over to the node with this name
  trefoil failover --to 6381           hand over to the node with this client port
  trefoil failover --to 3fa8 --force   promote this node even if it lacks recent writes";

/// Runs the failover, or only prints the plan.
pub(crate) fn run(options: &FailoverOptions) -> Result<ExitCode> {
    let (target, mut connection) = connect_to_shard(options)?;
    let target = &target;
    let explain = |error: AskError| target.explain(error);
    if options.plan {
        print_plan(target, &mut connection, options.json)?;
        return Ok(ExitCode::SUCCESS);
    }
    let before = view(&mut connection, target)?;
    check_managed(target, &mut connection, &before)?;
    let to = options.to.as_deref().map(|to| find(to, &before.names())).transpose()?;
    let mut words = vec!["FAILOVER", "NOW"];
    if let Some(to) = &to {
        words.extend(["NODE", to]);
    }
    if options.force {
        words.push("FORCE");
    }
    let intent = Intent { to: to.as_deref(), is_forced: options.force };
    obstacle::check(target, intent)?;
    let begun = Instant::now();
    let reply = connection.ask_within(FAILOVER_TIMEOUT, &words).map_err(|error| {
        let details = obstacle::explain_handover(target, intent).map(|it| format!("\n{it}"));
        with_names(&anyhow!("{:#}{}", explain(error), details.unwrap_or_default()), &before.names())
    })?;
    let took_ms = begun.elapsed().as_millis() as u64;
    let text = match options.json {
        true => lines(&json(&reply)),
        false => done(&reply, &before, took_ms, Look::of_stdout()),
    };
    match print(&text)? {
        Reader::Reads | Reader::Gone => Ok(ExitCode::SUCCESS),
    }
}

fn print_plan(target: &Target, connection: &mut Connection, is_json: bool) -> Result<()> {
    // A user may be allowed FAILOVER, but not CLUSTER VIEW.
    let view = view(connection, target).ok();
    view.as_ref().map_or(Ok(()), |view| check_managed(target, connection, view))?;
    obstacle::check_majority(target)?;
    let reply = connection.ask_within(FAILOVER_TIMEOUT, &["FAILOVER", "PLAN"]);
    let reply = reply.map_err(|error| target.explain(error))?;
    if is_json {
        print(&lines(&json(&reply)))?;
        return Ok(());
    }
    print(&plan(&reply, &view.map(|view| view.names()).unwrap_or_default(), Look::of_stdout()))?;
    if let Some(obstacle) = obstacle::explain_handover(target, Intent::default()) {
        format!("\nA planned failover would be refused: {obstacle}").lines().for_each(say);
    }
    Ok(())
}

/// Fails unless a control plane elects the node's leader.
fn check_managed(target: &Target, connection: &mut Connection, view: &View) -> Result<()> {
    if view.managed {
        return Ok(());
    }
    match member_table::fetch(connection, target)? {
        Some(table) if table.mode == "leaderless" => bail!(
            "no election is possible: a leaderless cluster has no leader\nTo take a node out of \
             service, use `trefoil cluster drain NODE`."
        ),
        Some(_) => bail!(
            "no election is possible: this region has only one node\nAdd one with `trefoil server \
             --region NAME --join HOST:PEERPORT`."
        ),
        None => bail!(
            "the node at {} is not in a cluster with leader election; nothing was done\nTo \
             promote a follower set up with REPLICAOF, run: redis-cli -p PORT REPLICAOF NO \
             ONE.\nTo form a cluster, start nodes with --join HOST:PEERPORT.",
            target.address()
        ),
    }
}

/// FAILOVER concerns the shard of the node that receives it, so this may choose another node.
fn connect_to_shard(options: &FailoverOptions) -> Result<(Target, Connection)> {
    let (mut target, mut connection) = (options.target.clone(), options.target.connect()?);
    if options.shard.is_none() && options.to.is_none() {
        return Ok((target, connection));
    }
    let view = view(&mut connection, &target)?;
    let shard = match &options.to {
        Some(to) if view.slot_map().is_some() => view.shard_of(&find(to, &view.names())?),
        _ => options.shard,
    };
    let Some(shard) = shard.filter(|shard| *shard != view.shard) else {
        return Ok((target, connection));
    };
    let nodes = view.addresses().into_iter().filter(|(node, _)| view.shard_of(node) == Some(shard));
    let mut error = anyhow!("the cluster has no node in shard {shard}; see `trefoil status`");
    for (_, address) in nodes {
        let Some((host, port)) = split_address(&address) else { continue };
        (target.host, target.port) = (host.into(), port);
        match target.connect() {
            Ok(connection) => return Ok((target, connection)),
            Err(failed) => error = failed.context(format!("no node of shard {shard} responds")),
        }
    }
    Err(error)
}

fn done(reply: &Value, before: &View, took_ms: u64, look: Look) -> String {
    let record = Record::new(reply);
    let Some(node) = record.said("node") else { return "nothing to change\n".into() };
    let took_ms = record.number("took-ms").unwrap_or(took_ms);
    let epoch = record.number("epoch").unwrap_or(0);
    let shard = before.slot_map().map_or(String::new(), |_| format!(" shard {}", before.shard));
    let names = before.names();
    let leads = format!("node {} leads{shard} in epoch {epoch}", names.label(&node));
    let before = match &before.leader {
        Some(leader) => format!(", after node {} in epoch {}", names.label(leader), before.epoch),
        None => String::new(),
    };
    format!("{}{before}; it took {}\n", look.paint(Tone::Good, &leads), span(took_ms))
}

/// Formats the reply to FAILOVER PLAN for the terminal.
fn plan(reply: &Value, names: &Names, look: Look) -> String {
    let record = Record::new(reply);
    let row = |node: Record<'_>| {
        let leads = node.text("node") == record.text("leader");
        let tone = match node.flag("may-be-elected") {
            true => Tone::Good,
            false if leads => Tone::Strong,
            false => Tone::Warning,
        };
        [
            usual(names.label(&node.text("node"))),
            usual(node.said("address").unwrap_or("-".into())),
            usual(node.said("end").unwrap_or("-".into())),
            usual(node.number("lacks").map_or("-".into(), |lacks| lacks.to_string())),
            usual(node.number("silent-ms").map_or("-".into(), |ms| format!("{} ago", span(ms)))),
            (tone, node.text("fitness")),
        ]
    };
    let rows: Vec<_> = record.records("candidates").into_iter().map(row).collect();
    let tone = match (record.said("next"), record.flag("lossless")) {
        (Some(_), true) => Tone::Good,
        (Some(_), false) => Tone::Warning,
        (None, _) => Tone::Bad,
    };
    let outcome = format!("If the leader failed now: {}", names.in_text(&record.text("outcome")));
    let doing = match (record.said("stage-detail"), record.text("stage").as_str()) {
        (Some(detail), _) => format!("; {}", names.in_text(&detail)),
        (None, "watching") => String::new(),
        (None, stage) => format!("; {stage}"),
    };
    format!(
        "{}\nNode {} leads in epoch {}; its last known log position is {}{doing}.\n{} of the \
         electable nodes must report their log positions before an election.\n\n{}",
        look.paint(tone, &outcome),
        names.label(&record.text("leader")),
        record.number("epoch").unwrap_or(0),
        record.text("leader-end"),
        record.number("reports-needed").unwrap_or(0),
        look.table(["node", "clients", "log ends at", "lacks", "heard", "verdict"], &rows)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{map, name, number, text};

    fn candidate(digits: &str, lacks: i64, fitness: &str) -> Value {
        map([
            ("node", text(&name(digits))),
            ("address", text("127.0.0.1:1")),
            ("end", text("4:10")),
            ("lacks", number(lacks)),
            ("silent-ms", number(12)),
            ("may-be-elected", number(i64::from(fitness == "may be elected"))),
            ("fitness", text(fitness)),
        ])
    }

    #[test]
    fn a_plan_shows_the_lag_and_eligibility_of_each_node() {
        let reply = map([
            ("leader", text(&name("a1"))),
            ("epoch", number(4)),
            ("leader-end", text("4:12")),
            ("stage", text("watching")),
            ("stage-detail", text("")),
            ("reports-needed", number(2)),
            ("next", text(&name("b2"))),
            ("lossless", number(1)),
            ("outcome", text(&format!("node {} would lead", name("b2")))),
            (
                "candidates",
                Value::Array(vec![
                    candidate("a1", 0, "leads"),
                    candidate("b2", 2, "may be elected"),
                    candidate("c3", 9, "not now: it is unreachable"),
                ]),
            ),
        ]);
        let expected = "\
If the leader failed now: node b2000000 would lead
Node a1000000 leads in epoch 4; its last known log position is 4:12.
2 of the electable nodes must report their log positions before an election.

node      clients      log ends at  lacks  heard      verdict
a1000000  127.0.0.1:1  4:10         0      12 ms ago  leads
b2000000  127.0.0.1:1  4:10         2      12 ms ago  may be elected
c3000000  127.0.0.1:1  4:10         9      12 ms ago  not now: it is unreachable
";
        assert_eq!(plan(&reply, &Names::default(), Look::Plain), expected);
        let member = map([("node", text(&name("b2"))), ("name", text("database"))]);
        let names = View::new(map([("members", Value::Array(vec![member]))])).names();
        assert_eq!(plan(&reply, &names, Look::Plain), expected.replace("b2000000", "database"));
    }

    #[test]
    fn the_result_is_one_line() {
        let before = View::new(map([
            ("managed", number(1)),
            (
                "shards",
                Value::Array(vec![map([
                    ("epoch", number(4)),
                    ("granted", number(1)),
                    ("leader", text(&name("a1"))),
                ])]),
            ),
        ]));
        let reply =
            map([("node", text(&name("b2"))), ("epoch", number(5)), ("took-ms", number(83))]);
        let line =
            "node b2000000 leads in epoch 5, after node a1000000 in epoch 4; it took 83 ms\n";
        assert_eq!(done(&reply, &before, 99, Look::Plain), line);
        assert_eq!(done(&map([]), &before, 99, Look::Plain), "nothing to change\n");
    }
}
