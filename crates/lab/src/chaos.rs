//! `cargo xtask chaos`: injects faults into a real cluster, and checks the histories that its
//! clients record.
//!
//! Simulators have blind spots (pitfall 35). This test therefore kills and pauses real processes,
//! cuts and stalls real sockets, and uses clients that know nothing of the server's internals. If a
//! guarantee is violated, the run fails, prints its seed, and keeps the history and the nodes'
//! directories.

mod auto_failover;
mod checker;
mod contents;
mod failover;
#[path = "../../cli/src/cluster/forwarder.rs"]
mod forwarder;
mod groups;
mod nemesis;
mod nodes;
mod partial;
mod proxy;
mod record;
mod terms;
mod topology;
mod workload;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use indicatif::{ProgressBar, ProgressStyle};
use trefoil_check::Findings;
use xtask::terminal::{heading, table, warn};
use xtask::workspace;

use crate::cluster::views::COMMAND_TIMEOUT;
use crate::cluster::watch::{Leaders, Watch, count_states};
use crate::cluster::{Acks, archive};
use crate::experiment::{binary, save_json_lines};
use crate::wait::wait_until;
use checker::Case;
use nemesis::Nemesis;
use nodes::Nodes;
use record::Entry;
use terms::Terms;
use topology::Topology;
use workload::RunState;

/// Options of `cargo xtask chaos`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Random seed; by default a new one is chosen and printed
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Minutes of fault injection
    #[arg(long, value_name = "M", default_value_t = 1.0)]
    minutes: f64,
    /// The kind of cluster
    #[arg(long, value_enum, default_value_t = Topology::SingleLeader, conflicts_with_all = ["nodes", "acks", "by_hand"])]
    topology: Topology,
    /// Size of a single-leader cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// When a write is acknowledged: async, semi-sync:K or sync
    #[arg(long, value_name = "MODE", default_value = "semi-sync:1")]
    acks: Acks,
    /// Use manual failover (REPLICAOF) over links that can be cut, instead of elections
    #[arg(long)]
    by_hand: bool,
    /// The executable to test, instead of one that is built now
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

impl Options {
    fn count(&self) -> usize {
        self.topology.nodes().unwrap_or(self.nodes.into())
    }

    /// The flags that choose this cluster.
    fn cluster_flags(&self) -> String {
        let by_hand = if self.by_hand { " --by-hand" } else { "" };
        match self.topology {
            Topology::SingleLeader => {
                format!("--nodes {} --acks {}{by_hand}", self.nodes, self.acks)
            }
            topology => format!("--topology {topology}"),
        }
    }
}

/// Longer than any TTL in the workload, and than followers take to learn the leader's time.
const EXPIRY: Duration = Duration::from_secs(1);

/// The results of a run.
struct Outcome {
    findings: Vec<(&'static str, Findings)>,
    /// Failures that no numbered guarantee covers, such as crashed or diverged nodes.
    broken: Vec<String>,
}

/// Runs one chaos test.
pub(crate) fn run(options: &Options) -> Result<()> {
    let seed = options.seed.unwrap_or_else(rand::random);
    let binary = binary(options.binary.as_deref())?;
    heading(&format!("chaos: {}, seed {seed}", options.cluster_flags()));
    let dir = workspace::root().join("target/chaos").join(seed.to_string());
    let history = dir.with_extension("jsonl");
    let outcome = run_and_check(options, seed, binary, &dir);
    let outcome = outcome.with_context(|| {
        format!("the run could not be checked; the nodes' folders are in {}", dir.display())
    })?;
    report(&outcome.findings);
    let broken = outcome.broken.len()
        + outcome.findings.iter().filter(|(_, findings)| !findings.holds()).count();
    if broken == 0 {
        println!("every promise was kept; seed {seed}");
        std::fs::remove_dir_all(&dir)?;
        return Ok(());
    }
    for text in &outcome.broken {
        warn(text);
    }
    for (name, findings) in outcome.findings.iter().filter(|(_, findings)| !findings.holds()) {
        warn(&format!("{name}:\n{findings}"));
    }
    bail!(
        "{broken} checks failed; history: {}, nodes: {}\n\
         the same faults again: cargo xtask chaos --seed {seed} --minutes {} {}",
        history.display(),
        dir.display(),
        options.minutes,
        options.cluster_flags()
    );
}

/// Starts the cluster, injects and repairs faults, saves the history beside the nodes' directories,
/// and checks it.
fn run_and_check(options: &Options, seed: u64, binary: PathBuf, dir: &Path) -> Result<Outcome> {
    let lossy = options.acks == Acks::Async;
    let nodes = Arc::new(Nodes::new(binary, dir, options)?);
    let has_groups = options.topology != Topology::SingleLeader;
    if has_groups { groups::start(&nodes) } else { start(&nodes) }?;
    let run_state = Arc::new(RunState::new(Arc::clone(&nodes), lossy));
    let watch = Watch::start(&nodes.cluster.addresses(), COMMAND_TIMEOUT)?;
    let clients = workload::start(&run_state, seed)?;
    let mut nemesis =
        Nemesis::new(Arc::clone(&nodes), seed, options.acks, Terms::new(Arc::clone(&run_state)));
    let progress = progress();
    let injected =
        nemesis.inject_faults(Duration::from_secs_f64(options.minutes * 60.0), |fault| {
            progress.set_message(fault.to_owned());
            progress.tick();
        });
    progress.finish_and_clear();
    run_state.stop();
    let mut entries = Vec::new();
    for client in clients {
        entries.extend(client.join().map_err(|_| anyhow::anyhow!("a client panicked"))?);
    }
    entries.sort_by_key(|entry| entry.operation.invoked_us);
    let mut broken: Vec<String> =
        injected.err().map(|error| format!("{error:#}")).into_iter().collect();
    broken.extend(nodes.cluster.deaths().map(|error| error.to_string()));
    nodes.clear_links();
    let changes = watch.end();
    let leaders = Leaders::of_groups(&changes, |node| options.topology.group_of(node));
    let state_count = count_states(&changes, nodes.count());
    print_counts(&entries, &nemesis, &run_state, state_count, leaders.epoch_count());
    // Save the history first, because checking it may take minutes.
    save_json_lines(&dir.with_extension("jsonl"), &entries)?;
    let mut findings = vec![("epochs (P9)", leaders.check())];
    if broken.is_empty() && has_groups {
        match groups::converge(&nodes, &entries) {
            Ok(last) => findings.extend(groups::check_history(options.topology, &entries, &last)),
            Err(error) => broken.push(format!("{error:#}")),
        }
    } else if broken.is_empty() {
        // Let all pending expirations take effect on every node.
        std::thread::sleep(EXPIRY);
        let last = agree(&nodes, &mut broken);
        if broken.is_empty() {
            let archived = archived_writes(&nodes)?;
            let case = Case {
                entries: &entries,
                last: &last.unwrap_or_default(),
                ended_us: run_state.now_us(),
                terms: &nemesis.terms.list,
                lossy,
                archived: &archived,
            };
            findings.extend(checker::check_history(&case));
        }
        let stopped = (0..nodes.count()).map(|node| nodes.cluster.stop(node));
        broken.extend(stopped.filter_map(Result::err).map(|error| format!("{error:#}")));
    }
    if broken.is_empty() {
        broken.extend(nodes.cluster.deaths().map(|error| error.to_string()));
    }
    broken.extend(forbidden_errors(&run_state, options.topology));
    Ok(Outcome { findings, broken })
}

/// The keys and values in all nodes' archives of diverged log tails.
fn archived_writes(nodes: &Nodes) -> Result<BTreeSet<(String, String)>> {
    let mut writes = BTreeSet::new();
    for node in 0..nodes.count() {
        for archive in archive::of_node(nodes.cluster.address(node))? {
            if archive.is_cut_short {
                let id = &archive.id;
                warn(&format!(
                    "archive {id} of node {node} is too long to be read in full; \
                     its last writes count as not archived"
                ));
            }
            writes.extend(archive.writes);
        }
    }
    Ok(writes)
}

/// Describes the error replies that the cluster's guarantees rule out.
fn forbidden_errors(run_state: &RunState, topology: Topology) -> Vec<String> {
    let is_exactly_once = !run_state.nodes.by_hand()
        && topology != Topology::Leaderless
        && !(run_state.lossy && topology == Topology::MultiLeader);
    let kinds = [
        (!run_state.lossy, "LOSTBRANCH", "a branch is lost, where nothing may be lost"),
        (is_exactly_once, workload::FORWARDED_UNKNOWN, "a forwarded write ended in UNKNOWN (P19)"),
    ];
    let errors = run_state.errors();
    let describe = |(is_forbidden, kind, text): (bool, &str, &str)| {
        let found = errors.get(kind).filter(|_| is_forbidden)?;
        Some(format!("{text}, {} times:\n    {}", found.count, found.first.join("\n    ")))
    };
    kinds.into_iter().filter_map(describe).collect()
}

/// Starts node 0 as the leader and the others as its followers. Waits until all have caught up, so
/// that the clients can start.
fn start(nodes: &Nodes) -> Result<()> {
    nodes.start(0, None)?;
    let answers = |node| move || nodes.cluster.ask(node, &["PING"]).map(|_| Some(()));
    wait_until("the first node answers", Duration::from_secs(20), answers(0))?;
    for node in 1..nodes.count() {
        nodes.start(node, Some(0))?;
    }
    for node in 1..nodes.count() {
        wait_until("a follower answers", Duration::from_secs(20), answers(node))?;
    }
    contents::converge(nodes)?;
    if nodes.by_hand() { Ok(()) } else { auto_failover::wait_for_voters(nodes) }
}

/// Waits for the followers to catch up, and returns the leader's data. Any difference between the
/// nodes is added to `broken`.
fn agree(nodes: &Nodes, broken: &mut Vec<String>) -> Option<contents::Contents> {
    let leader = nodes.leader();
    let read = |node| contents::read(nodes, node);
    let ours = match contents::converge(nodes).and_then(|()| read(leader)) {
        Ok(ours) => ours,
        Err(error) => {
            broken.push(format!("the nodes do not agree: {error:#}"));
            return None;
        }
    };
    for follower in nodes.followers() {
        match read(follower) {
            Ok(theirs) => {
                let differences = contents::differences(&ours, &theirs);
                if !differences.is_empty() {
                    let few =
                        differences.iter().take(10).cloned().collect::<Vec<_>>().join("\n    ");
                    let count = differences.len();
                    broken.push(format!(
                        "the leader, node {leader}, and node {follower} differ in {count} keys:\n    {few}"
                    ));
                }
            }
            Err(error) => broken.push(format!("node {follower} can't be read: {error:#}")),
        }
    }
    println!("{} keys in the end, on each of {} nodes", ours.len(), nodes.count());
    Some(ours)
}

fn progress() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    let style = ProgressStyle::with_template("{spinner} {elapsed} {msg}");
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}

/// Prints the counts of operations, faults, cluster states and errors.
fn print_counts(
    entries: &[Entry],
    nemesis: &Nemesis,
    run_state: &RunState,
    states: usize,
    epochs: usize,
) {
    let answered = entries.iter().filter(|entry| entry.operation.reply().is_some()).count();
    let refused = entries.iter().filter(|e| e.operation.end == trefoil_check::End::Refused).count();
    println!(
        "{} operations: {answered} answered, {refused} refused, {} unknown",
        entries.len(),
        entries.len() - answered - refused
    );
    let mut faults = table(["fault", "times"]);
    for (fault, times) in &nemesis.faults {
        faults.add_row([fault.name().to_owned(), times.to_string()]);
    }
    println!("{faults}");
    println!("{states} distinct states of the cluster and {epochs} epochs were seen");
    let errors: Vec<String> = run_state
        .errors()
        .iter()
        .map(|(word, errors)| format!("{word} {}", errors.count))
        .collect();
    println!(
        "error replies: {}",
        if errors.is_empty() { "none".into() } else { errors.join(", ") }
    );
}

fn report(findings: &[(&'static str, Findings)]) {
    let mut rows = table(["check", "histories", "operations", "result"]);
    for (name, found) in findings {
        let result = match (found.violations.len(), found.undecided.len()) {
            (0, 0) => "kept".to_owned(),
            (0, undecided) => format!("{undecided} UNDECIDED"),
            (broken, _) => format!("{broken} BROKEN"),
        };
        rows.add_row([
            (*name).to_owned(),
            found.histories.to_string(),
            found.operations.to_string(),
            result,
        ]);
    }
    println!("{rows}");
}
