//! A server process that an experiment has started.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use xtask::workspace;

use crate::wait::wait_until;

const STOP_TIMEOUT: Duration = Duration::from_secs(180);
/// The lines of output that an error quotes.
const QUOTED_LINES: usize = 12;

/// A running server. Dropping it kills the process.
pub(crate) struct Process {
    child: Child,
    output: PathBuf,
}

impl Process {
    /// Runs `command`, and appends its output to `output.log` in `dir`.
    pub(crate) fn start(command: &mut Command, dir: &Path) -> Result<Process> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let output = dir.join("output.log");
        let file = File::options().create(true).append(true).open(&output)?;
        // Results must not depend on the limits of the machine's cgroup.
        command.env("TREFOIL_CGROUP_LIMITS", "no");
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn();
        let child =
            child.with_context(|| format!("cannot start `{}`", workspace::show(command)))?;
        Ok(Process { child, output })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Sends SIGTERM, and waits for the process to end cleanly.
    pub(crate) fn stop(mut self) -> Result<()> {
        self.check_alive()?;
        self.signal(Signal::TERM)?;
        let status = wait_until("the server stops at SIGTERM", STOP_TIMEOUT, || {
            Ok(self.child.try_wait()?)
        })?;
        ensure!(
            status.success(),
            "the server did not stop cleanly ({status}); {}",
            self.last_lines()
        );
        self.check_no_panic()
    }

    /// Sends SIGKILL. Fails if the process had already ended or panicked.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.check_alive()
    }

    /// Fails if the process has ended, or has survived a panic.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        if let Some(status) = self.child.try_wait()? {
            bail!("the server ended by itself ({status}); {}", self.last_lines());
        }
        self.check_no_panic()
    }

    fn check_no_panic(&self) -> Result<()> {
        match self.read_output().lines().find(|line| line.contains("panicked at")) {
            Some(panic) => bail!("{}: {panic}", self.output.display()),
            None => Ok(()),
        }
    }

    fn read_output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap_or_default()).into_owned()
    }

    fn last_lines(&self) -> String {
        let output = self.read_output();
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n    ");
        format!("{} ends with:\n    {last}", self.output.display())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_hides_neither_an_exit_nor_a_panic() {
        for (script, report) in
            [("exit 0", "ended by itself"), ("echo panicked at; exec sleep 600", "panicked at")]
        {
            let dir = tempfile::tempdir().unwrap();
            let mut process =
                Process::start(Command::new("sh").args(["-c", script]), dir.path()).unwrap();
            wait_until("the script fails", STOP_TIMEOUT, || Ok(process.check_alive().err()))
                .unwrap();
            assert!(process.kill().unwrap_err().to_string().contains(report));
        }
    }
}
