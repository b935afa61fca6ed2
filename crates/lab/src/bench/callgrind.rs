//! Counts the instructions that a server executes in user space, with Valgrind's callgrind.
//!
//! The server starts without instrumentation, so that starting and loading it are cheap. Commands
//! reach callgrind through `vgdb`. Its pipes and callgrind's dumps are in the server's folder.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail};
use xtask::workspace::{self, find_program};

use super::servers::Running;

/// The start of a command line that runs a server under callgrind.
pub(super) const WRAPPER: &[&str] = &[
    "valgrind",
    "--tool=callgrind",
    "--instr-atstart=no",
    // Valgrind runs one thread at a time, and a busy worker must not starve the others.
    "--fair-sched=yes",
    "--callgrind-out-file=callgrind",
    "--dump-line=no",
    "--compress-strings=no",
    VGDB_PREFIX,
];

const VGDB_PREFIX: &str = "--vgdb-prefix=./vgdb";

/// The ends of the names of the most expensive periodic functions, none of which calls another.
/// They are left out with their callees, which is exact however slowly the server runs. One that
/// is renamed or inlined is counted, like the rest of the periodic work.
const PERIODIC_FUNCTIONS: [&str; 4] = [
    "trefoil_server::defrag::run",
    "trefoil_server::clock_sync::links::receive",
    "trefoil_server::clock_sync::links::send",
    "Environment>::on_tick",
];

/// Fails unless Valgrind is installed.
pub(super) fn require() -> Result<()> {
    for program in ["valgrind", "vgdb"] {
        if find_program(program).is_none() {
            bail!(
                "the instructions section needs {program}, which is not on PATH: run `apt-get \
                 install -y valgrind`, or choose other sections with --only"
            );
        }
    }
    Ok(())
}

/// The instruction counter of a server that was started with [`WRAPPER`].
pub(super) struct Counter<'a> {
    server: &'a Running,
    /// The dumps so far. Callgrind numbers its files from 1.
    dumps: u32,
}

impl<'a> Counter<'a> {
    pub(super) fn new(server: &'a Running) -> Counter<'a> {
        Counter { server, dumps: 0 }
    }

    /// Switches instrumentation on. Nothing is counted before.
    pub(super) fn switch_on(&self) -> Result<()> {
        self.send(&["instrumentation", "on"])
    }

    pub(super) fn reset(&self) -> Result<()> {
        self.send(&["zero"])
    }

    /// The instructions of all threads since the last reset or reading, without those of
    /// [`PERIODIC_FUNCTIONS`].
    pub(super) fn read(&mut self) -> Result<f64> {
        self.send(&["dump"])?;
        self.dumps += 1;
        let path = self.server.folder.join(format!("callgrind.{}", self.dumps));
        let shown = path.display();
        let dump = fs::read_to_string(&path).with_context(|| format!("cannot read {shown}"))?;
        count(&dump).with_context(|| format!("{shown} has no count of instructions"))
    }

    /// Returns once callgrind has run the command.
    fn send(&self, words: &[&str]) -> Result<()> {
        let mut vgdb = Command::new("vgdb");
        vgdb.args([VGDB_PREFIX, "--cmd-time-out=60", &format!("--pid={}", self.server.pid())]);
        workspace::output_of(vgdb.args(words).current_dir(&self.server.folder)).map(drop)
    }
}

/// In a dump, the lines under `fn=` that start with a position hold the function's own cost, and
/// the inclusive cost of each of its calls.
fn count(dump: &str) -> Option<f64> {
    let mut is_periodic = false;
    let mut periodic = 0.0;
    for line in dump.lines() {
        if let Some(name) = line.strip_prefix("fn=") {
            is_periodic = PERIODIC_FUNCTIONS.iter().any(|end| name.ends_with(end));
        } else if let Some(total) = line.strip_prefix("totals: ") {
            return Some(total.parse::<f64>().ok().filter(|total| *total > 0.0)? - periodic);
        } else if is_periodic && line.starts_with(|it: char| "0123456789+-*".contains(it)) {
            periodic += line.split(' ').nth(1).unwrap_or("0").parse::<f64>().ok()?;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_functions_and_their_callees_are_not_counted() {
        let dump = "fn=trefoil_server::defrag::run\n0 5\ncfn=memset\ncalls=2 0\n0 30\n\n\
                    fn=memset\n0 100\n\nfn=work\n0 7\ncfn=memset\ncalls=1 0\n0 70\n\ntotals: 112\n";
        assert_eq!(count(dump), Some(77.0));
        assert_eq!(count("totals: 0\n"), None);
        assert_eq!(count("fn=work\n0 7\n"), None);
    }
}
