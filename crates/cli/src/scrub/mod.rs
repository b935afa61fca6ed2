//! `trefoil scrub`: runs a pass of every check on all nodes, and prints each node's result.

mod pass;

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use trefoil_replica::repair::scrub::state::Check;
use trefoil_status::cluster::Status;
use trefoil_status::report::Scrub;
use trefoil_status::text::{node_count, split_address};

use crate::all_nodes::{Node, connect_answered, reason};
use crate::connection::{AskError, Connection};
use crate::progress::{Progress, say};
use crate::target::Target;
use pass::{Finding, Pass, Verdict};

const POLL_EVERY: Duration = Duration::from_millis(200);
const STATUS: [&str; 3] = ["REPLICATION", "SCRUB", "STATUS"];

/// Options of `trefoil scrub`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct ScrubOptions {
    /// How long to wait for a node that makes no progress.
    #[arg(long, value_name = "SECONDS", default_value_t = 60,
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait: u64,
    /// Client address of another member, if the discovered one does not work. Can be repeated.
    #[arg(long, value_name = "HOST:PORT")]
    member: Vec<String>,
    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Nodes rewrite damaged files from memory. Replicas that differ are only reported: `trefoil repair`
fixes them. `scrub-bandwidth` limits the speed, and the pass goes on if this command is stopped.

Exit codes:
  0  all files are sound or were repaired, and all replicas agree
  1  damaged files or differences remain
  3  the check failed or is incomplete: a node is unreachable or has restarted

Examples:
  trefoil scrub                 check the cluster of the node on this machine
  trefoil scrub --host db-2     start from any member";

/// Runs the command. Failures exit with 3, so that 1 always means a fault.
pub(crate) fn run(options: &ScrubOptions) -> ExitCode {
    let verdict = scrub(options).unwrap_or_else(|error| {
        trefoil_server::terminal::print_error(&format!("{error:#}"));
        Verdict::Unverified
    });
    ExitCode::from(match verdict {
        Verdict::Verified => 0,
        Verdict::Faulty => 1,
        Verdict::Unverified => 3,
    })
}

fn scrub(options: &ScrubOptions) -> Result<Verdict> {
    let (target, wait) = (&options.target, Duration::from_secs(options.wait));
    for address in &options.member {
        ensure!(split_address(address).is_some(), "--member: '{address}' is not HOST:PORT");
    }
    // A cache, a proxy and a node that refuses the user all explain themselves in their reply.
    target.connect()?.ask(&STATUS).map_err(|error| target.explain(error))?;
    let answers = crate::status::all_answers(target)?;
    let status = Status::of(&answers, 0);
    let nodes = connect_answered(&answers, &[target.connector()?], &options.member);
    let mut runs = Vec::from_iter(nodes.into_iter().map(|node| Run::start(node, &status, wait)));
    let progress = Progress::counting("Scrubbing", "percent");
    while runs.iter().any(Run::is_running) {
        thread::sleep(POLL_EVERY);
        runs.iter_mut().filter(|run| run.is_running()).for_each(|run| run.poll(wait));
        progress.set(runs.iter().map(Run::percent).sum::<u64>() / runs.len() as u64, 100);
    }
    progress.finish();
    let verdicts = Vec::from_iter(runs.iter().map(|run| run.report(&status, &runs)));
    let [verified, faulty, unverified] = [Verdict::Verified, Verdict::Faulty, Verdict::Unverified]
        .map(|verdict| verdicts.iter().filter(|it| **it == verdict).count());
    let nodes = node_count(runs.len() as u64);
    say(&format!(
        "Scrubbed {nodes}: {verified} verified, {faulty} faulty, {unverified} unverified."
    ));
    Ok(verdicts.into_iter().max().unwrap_or(Verdict::Unverified))
}

/// The checks that a node must run, even if it has not yet noticed its role.
fn required_checks(status: &Status, id: &str) -> Vec<Check> {
    let mut checks = vec![Check::Files];
    if let Some(own) = status.nodes.iter().find(|node| node.node == id && node.leads()) {
        let others = || status.nodes.iter().filter(|node| node.has_data() && node.node != id);
        let has_peers = status.sharding.is_none() && others().any(|node| node.group != own.group);
        checks.extend(others().any(|node| node.group == own.group).then_some(Check::Followers));
        checks.extend(has_peers.then_some(Check::Members));
    }
    checks
}

/// What the leader's pass has shown about a node's data. `None` for a leader or a witness.
fn compared_with_leader(status: &Status, runs: &[Run], id: &str) -> Option<Finding> {
    let own = status.nodes.iter().find(|node| node.node == id);
    if own.is_some_and(|own| own.leads() || !own.has_data()) {
        return None;
    }
    // A leader does not report on a non-member that is not connected to it.
    let verdict = own
        .filter(|own| status.links.iter().any(|link| link.to == own.name && link.up))
        .and_then(|own| status.nodes.iter().find(|node| node.group == own.group && node.leads()))
        .and_then(|leader| runs.iter().find(|run| run.node.id == leader.node)?.pass.as_ref())
        .map_or(Verdict::Unverified, |pass| pass.verdict_on_follower(id));
    let text = match verdict {
        Verdict::Verified => "data: same as its leader",
        Verdict::Unverified => "data: not compared with a leader",
        Verdict::Faulty => "data: differs from its leader",
    };
    Some(Finding { verdict, text: text.into() })
}

/// A pass on one node. Its connection is never reopened, because a restart forgets the request.
struct Run {
    node: Node,
    pass: Option<Pass>,
    advanced_at: Instant,
}

impl Run {
    fn start(mut node: Node, status: &Status, wait: Duration) -> Run {
        let required = required_checks(status, &node.id);
        let request = |connection: &mut Connection| {
            let before = Scrub::decode(&connection.ask_within(wait, &STATUS)?);
            let number = connection.ask_within(wait, &STATUS[..2])?.as_integer();
            let number = number.ok_or_else(|| AskError::Refused("unexpected reply".into()))?;
            Ok::<_, AskError>(Pass::new(number.cast_unsigned(), &required, before))
        };
        let pass = node.connection.as_mut().ok().map(request).transpose().unwrap_or_else(|error| {
            node.connection = Err(reason(error));
            None
        });
        Run { node, pass, advanced_at: Instant::now() }
    }

    fn is_running(&self) -> bool {
        self.node.connection.is_ok() && self.pass.as_ref().is_some_and(Pass::is_running)
    }

    fn percent(&self) -> u64 {
        self.pass.as_ref().filter(|_| self.is_running()).map_or(100, Pass::percent)
    }

    fn poll(&mut self, wait: Duration) {
        let (Ok(connection), Some(pass)) = (&mut self.node.connection, &mut self.pass) else {
            return;
        };
        match connection.ask_within(wait, &STATUS).map(|it| pass.update(&Scrub::decode(&it))) {
            Ok(true) => self.advanced_at = Instant::now(),
            Ok(false) if self.advanced_at.elapsed() < wait => {}
            Ok(false) => {
                let seconds = wait.as_secs();
                self.node.connection = Err(format!("no progress for {seconds} s; see --wait"));
            }
            Err(error) => {
                self.node.connection = Err(format!("lost during the pass: {}", reason(error)));
            }
        }
    }

    /// Prints the node's result.
    fn report(&self, status: &Status, all: &[Run]) -> Verdict {
        let mut findings = self.pass.as_ref().map(Pass::findings).unwrap_or_default();
        match &self.node.connection {
            Ok(_) => findings.extend(compared_with_leader(status, all, &self.node.id)),
            Err(why) => findings.push(Finding { verdict: Verdict::Unverified, text: why.clone() }),
        }
        let verdict = findings.iter().map(|it| it.verdict).max().unwrap_or(Verdict::Unverified);
        say(&format!("{}: {}", self.node.label(), verdict.name()));
        for finding in findings {
            say(&format!("  {}", status.names.in_text(&finding.text)));
        }
        verdict
    }
}
