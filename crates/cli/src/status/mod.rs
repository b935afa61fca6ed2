//! `trefoil status`: collects the nodes' reports on their client ports, and prints the result.

mod brief;
mod gather;
mod page;
mod survey;
mod tables;
#[cfg(test)]
mod tests;
mod wait;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use trefoil_status::Answer;
use trefoil_status::cluster::{Health, Status};

use crate::output::{Reader, print};
use crate::paint::{Look, Tone};
use crate::progress::say;
use crate::target::Target;
pub(crate) use gather::{OldRelease, all_answers, all_nodes, named_nodes, nodes, report};
use gather::{Scope, gather};
pub(crate) use survey::Survey;
pub(crate) use tables::home_cells;
pub(crate) use wait::unsettled;

/// Options of `trefoil status`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct StatusOptions {
    #[command(flatten)]
    target: Target,
    /// Refresh every 2 seconds, or at this interval, until Ctrl-C.
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2",
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    watch: Option<u64>,
    /// Wait until the cluster is healthy, with no membership change or rebalance in progress.
    #[arg(long, conflicts_with = "watch")]
    wait: bool,
    /// With --wait: give up after this many seconds, and print the status.
    #[arg(long, value_name = "SECONDS", default_value_t = 300, requires = "wait")]
    timeout: u32,
    /// With --wait: also wait until the cluster has at least this many nodes.
    #[arg(long, value_name = "N", requires = "wait")]
    nodes: Option<usize>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Print all alerts, tables and guarantees. This is the default in a pipe.
    #[arg(long, short)]
    verbose: bool,
    /// Print only the incidents, nodes, risks and capacity. This is the default on a terminal.
    #[arg(long, conflicts_with_all = ["verbose", "json"])]
    brief: bool,
}

const EXAMPLES: &str = "\
Exit codes follow the convention of monitoring plugins:
  0  healthy
  1  degraded: the cluster is serving but needs attention
  2  down: there is no leader, or writes are refused
  3  unknown: the node does not respond, or a node refuses the login or a permission

Examples:
  trefoil status                               query the node on 127.0.0.1:6379
  trefoil status --host db-2 --port 6380       query any other member
  trefoil status --watch                       refresh every two seconds
  trefoil status --wait --nodes 3              wait for a rollout to finish
  trefoil status --json | jq .alerts           list the alerts";

/// The exit code for the status `unknown`.
const UNKNOWN: u8 = 3;

/// Prints the status once, or repeatedly with `--watch`.
pub(crate) fn run(options: &StatusOptions) -> Result<ExitCode> {
    let look = Look::of_stdout();
    let Some(seconds) = options.watch else {
        return match look_once(options, look) {
            Ok((health, text)) => {
                print(&text)?;
                Ok(ExitCode::from(health.code()))
            }
            Err(error) => {
                trefoil_server::terminal::print_error(&format!("{error:#}"));
                Ok(ExitCode::from(UNKNOWN))
            }
        };
    };
    loop {
        let (code, text) = match look_once(options, look) {
            Ok((health, text)) => (health.code(), text),
            Err(error) => {
                let paint = |line: &str| look.paint(Tone::Bad, line) + "\n";
                (UNKNOWN, format!("{error:#}").lines().map(paint).collect())
            }
        };
        if print(&framed(look, &text))? == Reader::Gone {
            return Ok(ExitCode::from(code));
        }
        std::thread::sleep(Duration::from_secs(seconds));
    }
}

fn look_once(options: &StatusOptions, look: Look) -> Result<(Health, String)> {
    let (status, is_done) = match options.wait {
        true => {
            let timeout = Duration::from_secs(options.timeout.into());
            wait::wait(&options.target, timeout, options.nodes.unwrap_or(0))?
        }
        false => (cluster_status(&options.target)?, true),
    };
    let text = match options.json {
        true => format!("{}\n", serde_json::to_string_pretty(&status)?),
        false if options.brief || (look != Look::Plain && !options.verbose) => {
            brief::page(&status, look)
        }
        false => page::page(&status, look),
    };
    let health = match (options.wait, is_done) {
        (false, _) => status.health,
        (true, true) => Health::Healthy,
        // A wait for more nodes or for a rebalance can time out on a healthy cluster.
        (true, false) => status.health.max(Health::Degraded),
    };
    Ok((health, text))
}

/// The status of the target's cluster.
pub(crate) fn cluster_status(target: &Target) -> Result<Status> {
    Ok(status_of(&gather(target, Scope::Cluster)?, target))
}

fn status_of(answers: &[Answer], target: &Target) -> Status {
    Status::with_access(answers.iter().collect(), wall_ms(), target.access())
}

/// Prints the calls that partitioning the cluster would break. Returns whether there are any.
pub(crate) fn warn_about_cross_slot(status: &Status) -> bool {
    let Some(cross_slot) = &status.cross_slot else { return false };
    for (at, line) in cross_slot.lines().iter().enumerate() {
        say(&format!("{}{line}", if at == 0 { "Warning: " } else { "  " }));
    }
    true
}

/// Prepares a page to overwrite the previous one on a terminal, or to follow it in a pipe.
pub(crate) fn framed(look: Look, text: &str) -> String {
    if look == Look::Plain {
        return format!("{text}\n");
    }
    // To avoid flicker, erase only the rest of each line and of the screen, after overwriting them.
    format!("\u{1b}[H{}\u{1b}[J", text.replace('\n', "\u{1b}[K\n"))
}

fn wall_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
