//! `cargo xtask sim`: runs seeds of a simulation in an optimized build with assertions.

use std::path::PathBuf;
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, ensure};

use crate::profile::Profile;
use crate::terminal::heading;
use crate::workspace;

/// Options of `cargo xtask sim`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// System to simulate: `cluster` (single-leader), `replicaof` (manual failover), `sharded`,
    /// `pair`, `zones`, `regions` (multi-leader), `homes`, `leaderless`, `large`, `merges`,
    /// `majority`, `mixed`, `primaries`, or the unit model `durability`
    #[arg(long, default_value = "cluster")]
    mode: String,
    /// The first seed; alone: only this one, with its trace
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds
    #[arg(long, conflicts_with = "minutes")]
    seeds: Option<u64>,
    /// Keep running new seeds for this many minutes
    #[arg(long)]
    minutes: Option<u64>,
}

/// Builds the simulator and runs it.
pub(crate) fn run(options: &Options) -> Result<()> {
    workspace::run(
        Command::new(build()?).args(arguments_of(options)).current_dir(workspace::root()),
    )
}

/// Runs each mode for `minutes`, from a seed that no earlier sweep has used.
pub(crate) fn sweep_new_seeds(minutes: u64) -> Result<()> {
    let seed = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
    sweep(|mode| Options {
        mode: mode.into(),
        seed: Some(seed),
        seeds: None,
        minutes: Some(minutes),
    })
}

/// Runs a fixed number of seeds of each mode, which differ from day to day.
pub(crate) fn sweep_seeds_of_day(day: u64) -> Result<()> {
    sweep(|mode| {
        let listed = DAILY_SEEDS.iter().find(|(name, _)| *name == mode);
        let seeds = listed.map_or(DAILY_SEEDS_DEFAULT, |(_, seeds)| *seeds);
        // Each day continues where the day before has ended.
        Options { mode: mode.into(), seed: Some(day * seeds), seeds: Some(seeds), minutes: None }
    })
}

/// Runs the seeds that `options_for` chooses for each mode. It shares the tests' build, because a
/// fully optimized one would take longer than the sweep.
fn sweep(options_for: impl Fn(&str) -> Options) -> Result<()> {
    let simulator = Profile::Checked.build("trefoil-sim")?;
    let help = workspace::output_of(Command::new(&simulator).arg("-h"))?;
    let mut failed = Vec::new();
    for mode in modes_in(&help).context("the simulator's help lists no modes")? {
        let arguments = arguments_of(&options_for(mode));
        let shown = format!("cargo xtask sim {}", arguments.join(" "));
        heading(&shown);
        let mut sweep = Command::new(&simulator);
        if !sweep.args(arguments).current_dir(workspace::root()).status()?.success() {
            failed.push(shown);
        }
    }
    ensure!(failed.is_empty(), "these sweeps failed:\n{}", failed.join("\n"));
    Ok(())
}

/// The values of `--mode` in the simulator's short help, so that a sweep cannot miss a new mode.
fn modes_in(help: &str) -> Option<Vec<&str>> {
    let (_, values) = help.split_once("--mode ")?.1.split_once("values:")?;
    Some(values.split_once(']')?.0.split(',').map(str::trim).collect())
}

fn build() -> Result<PathBuf> {
    heading("building the simulator");
    let arguments =
        ["build", "--profile", "sweep", "--locked", "-p", "trefoil-sim", "--bin", "trefoil-sim"];
    workspace::run(&mut workspace::cargo(&arguments))?;
    let target = std::env::var_os("CARGO_TARGET_DIR").map(Into::into);
    let target = target.unwrap_or_else(|| workspace::root().join("target"));
    Ok(target.join("sweep/trefoil-sim"))
}

/// The simulator's command line arguments for these options.
fn arguments_of(options: &Options) -> Vec<String> {
    let mut arguments = vec!["--mode".to_owned(), options.mode.clone()];
    let mut add = |name: &str, value: Option<u64>| {
        if let Some(value) = value {
            arguments.extend([name.to_owned(), value.to_string()]);
        }
    };
    add("--seed", options.seed);
    add("--seeds", options.seeds);
    add("--minutes", options.minutes);
    let alone = options.seeds.is_none() && options.minutes.is_none();
    match options.seed {
        Some(_) if alone => arguments.push("--trace".to_owned()),
        None if alone => arguments.extend(["--seeds".to_owned(), SEEDS.to_string()]),
        _ => {}
    }
    arguments
}

/// The number of seeds to run if no option selects any.
const SEEDS: u64 = 2_000;

/// The new seeds of each mode in the third tier. Modes with cheap seeds get more.
const DAILY_SEEDS: [(&str, u64); 8] = [
    ("durability", 200),
    ("replicaof", 20),
    ("cluster", 20),
    ("majority", 6),
    ("merges", 20),
    ("mixed", 12),
    ("primaries", 20),
    ("large", 2),
];
const DAILY_SEEDS_DEFAULT: u64 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    fn command_line(seed: Option<u64>, seeds: Option<u64>, minutes: Option<u64>) -> String {
        arguments_of(&Options { mode: "cluster".into(), seed, seeds, minutes }).join(" ")
    }

    #[test]
    fn the_modes_are_read_from_the_help() {
        let help =
            "--mode <MODE>  The system [default: a] [possible values: a,\n    b]\n--seed <SEED>";
        assert_eq!(modes_in(help), Some(vec!["a", "b"]));
    }

    #[test]
    fn a_single_seed_is_traced_and_the_default_is_two_thousand() {
        assert_eq!(command_line(Some(7), None, None), "--mode cluster --seed 7 --trace");
        assert_eq!(command_line(Some(7), Some(3), None), "--mode cluster --seed 7 --seeds 3");
        assert_eq!(command_line(None, None, Some(2)), "--mode cluster --minutes 2");
        assert_eq!(command_line(None, None, None), "--mode cluster --seeds 2000");
    }
}
