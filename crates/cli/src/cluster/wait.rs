//! `trefoil cluster wait`: polls a local cluster until it has leaders, or has converged.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use trefoil_server::terminal::print_line;

use super::control;
use super::inventory::Inventory;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT_SECONDS_MAX: f64 = 86_400.0;

#[derive(Args, Serialize, Deserialize, Clone, Debug)]
pub(super) struct WaitOptions {
    /// The state to wait for.
    condition: Condition,
    /// Give up after this many seconds.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = parse_timeout)]
    timeout: Duration,
    /// Then print the nodes with their addresses and roles, as one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(ValueEnum, Serialize, Deserialize, Clone, Copy, Debug)]
enum Condition {
    /// Each shard or region with a running node has one leader.
    Leaders,
    /// The running nodes also have each other's writes.
    Converged,
}

/// Sends `request`, to which the supervisor replies with its inventory, until the condition holds.
pub(super) fn run(options: &WaitOptions, data_dir: &Path, request: &impl Serialize) -> Result<()> {
    let deadline = Instant::now() + options.timeout;
    loop {
        let mut inventory: Inventory = serde_json::from_str(&control::request(data_dir, request)?)?;
        let checked = inventory.find_leaders().and_then(|()| match options.condition {
            Condition::Leaders => Ok(()),
            Condition::Converged => inventory.check_converged(deadline),
        });
        let Err(reason) = checked else {
            if options.json {
                print_line(&inventory.to_json());
            }
            return Ok(());
        };
        if Instant::now() >= deadline {
            let headline = format!("timed out after {:?}: {reason:#}", options.timeout);
            bail!([vec![headline], inventory.faults].concat().join("\n"));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds @ 0.0..=TIMEOUT_SECONDS_MAX) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err(format!("expected a number of seconds from 0 to {TIMEOUT_SECONDS_MAX}")),
    }
}
