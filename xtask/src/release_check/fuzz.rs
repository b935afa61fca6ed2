//! Runs every fuzz target under libFuzzer, with the coverage instrumentation of stable Rust.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::builds::folder;
use crate::profile::executables;
use crate::workspace::{self, cargo, output_of};

const RUSTFLAGS: [&str; 6] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];

/// Short runs would not repay an optimized build. LTO between codegen units breaks the counters.
const PROFILE: [(&str, &str); 3] = [
    ("CARGO_PROFILE_DEV_OPT_LEVEL", "0"),
    ("CARGO_PROFILE_DEV_LTO", "off"),
    ("CARGO_INCREMENTAL", "0"),
];

/// An input that runs for this long counts as a hang.
const INPUT_TIMEOUT_SECONDS: u32 = 60;
/// The number of lines that are shown from the log of a failed target.
const LOG_TAIL_LINES: usize = 30;

/// Fuzzes each target for `seconds`. The inputs stay in fuzz/corpus, where the next run continues.
pub(super) fn run(seconds: u32) -> Result<()> {
    let mut failed = Vec::new();
    for target in build()? {
        let name = target.file_name().context("a fuzz target has no name")?.display().to_string();
        let [corpus, artifacts] =
            ["corpus", "artifacts"].map(|it| workspace::root().join("fuzz").join(it).join(&name));
        [&corpus, &artifacts].into_iter().try_for_each(fs::create_dir_all)?;
        let output = Command::new(&target)
            .arg(format!("-max_total_time={seconds}"))
            .arg(format!("-timeout={INPUT_TIMEOUT_SECONDS}"))
            .arg(format!("-artifact_prefix={}/", artifacts.display()))
            .arg(corpus)
            .output()
            .with_context(|| format!("cannot start {}", target.display()))?;
        let log = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<_> = log.lines().collect();
        // Without `cov:`, the instrumentation has had no effect.
        match lines.iter().rfind(|line| line.contains("DONE") && line.contains(" cov: ")) {
            Some(summary) if output.status.success() => println!("{name:<18}{summary}"),
            _ => {
                println!("{}", lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"));
                println!("replay: cargo run -p trefoil-fuzz --bin {name} fuzz/artifacts/{name}/*");
                failed.push(name);
            }
        }
    }
    ensure!(failed.is_empty(), "these fuzz targets failed: {}", failed.join(", "));
    Ok(())
}

fn build() -> Result<Vec<PathBuf>> {
    // An explicit target keeps the flags away from build scripts and procedural macros.
    let host = output_of(Command::new("rustc").arg("--print=host-tuple"))?;
    let mut build =
        cargo(&["build", "--locked", "-p", "trefoil-fuzz", "--bins", "--target", &host]);
    build.arg("--target-dir").arg(folder().join("fuzz"));
    executables(build.env("RUSTFLAGS", RUSTFLAGS.join(" ")).envs(PROFILE))
}
