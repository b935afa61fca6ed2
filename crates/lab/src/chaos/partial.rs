//! Partial failures: the process keeps running, but its disk, a worker or its clock misbehaves.
//!
//! Two preloaded libraries inject the disk and clock faults. They read files in the node's working
//! directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use xtask::workspace;

use super::nemesis::{Fault, Nemesis};
use crate::resp::Connection;

/// The longest fault. It outlasts the time after which a stuck leader gives way.
const LONGEST_MS: u64 = 8_000;
const CLOCK_FILE: &str = "clock-offset";

/// The libraries that every node preloads.
pub(super) struct Preload(String);

impl Preload {
    /// Compiles the disk library into `dir`, and finds libfaketime.
    pub(super) fn new(dir: &Path) -> Result<Preload> {
        let disk = dir.join("faulty_disk.so");
        let source = workspace::root().join("tests/clients/harness/processes/faulty_disk.c");
        workspace::run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&disk).arg(source))?;
        let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
        let faketime = [&multiarch, "/usr/lib64", "/usr/lib"]
            .map(|dir| PathBuf::from(dir).join("faketime/libfaketimeMT.so.1"))
            .into_iter()
            .find(|path| path.exists())
            .context("libfaketime is not installed: run `cargo xtask peers`")?;
        Ok(Preload(format!("{} {}", disk.display(), faketime.display())))
    }

    /// Makes `command` obey the fault files in `dir`.
    pub(super) fn apply(&self, command: &mut Command, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        set_clock(dir, 0)?;
        command.current_dir(dir).env("LD_PRELOAD", &self.0);
        command.env("FAKETIME_TIMESTAMP_FILE", dir.join(CLOCK_FILE));
        for name in ["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"] {
            command.env(name, "1");
        }
        Ok(())
    }
}

fn set_clock(dir: &Path, offset_s: i64) -> Result<()> {
    let part = dir.join("clock-offset.part");
    fs::write(&part, format!("{offset_s:+}\n"))?;
    Ok(fs::rename(part, dir.join(CLOCK_FILE))?)
}

impl Nemesis {
    /// Applies one of the partial failures to a node for a while.
    pub(super) fn fail_in_part(&mut self, fault: Fault, node: usize) -> Result<()> {
        let dir = self.nodes.fault_dir(node);
        let flag = match fault {
            Fault::StuckWorker => {
                let seconds = format!("{:.3}", self.rng.random_range(200..LONGEST_MS) as f64 / 1e3);
                let timeout = Duration::from_millis(4 * LONGEST_MS);
                Connection::open(self.nodes.client_port(node), timeout)?
                    .call(&["DEBUG", "SLEEP", &seconds])?;
                return Ok(());
            }
            Fault::ClockStep => {
                let offsets_s = [-3_600, -30, -2, 2, 30, 3_600];
                set_clock(&dir, *offsets_s.choose(&mut self.rng).expect("there are some"))?;
                self.wait(1_500..LONGEST_MS);
                return set_clock(&dir, 0);
            }
            Fault::SlowDisk => ["slow-syncs", "slow-writes"].choose(&mut self.rng),
            _ => ["stuck-syncs", "stuck-writes"].choose(&mut self.rng),
        };
        let flag = dir.join(flag.expect("there are some"));
        fs::write(&flag, "")?;
        self.wait(500..LONGEST_MS);
        Ok(fs::remove_file(flag)?)
    }
}
