//! Runs the command of `--exec` for one batch.

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

const EXIT_POLL: Duration = Duration::from_millis(2);

/// Succeeds if the command exits with code 0 in time.
pub(super) fn run(command: &OsStr, lines: &str, timeout: Duration) -> Result<()> {
    let mut child = spawn(command, lines).context("cannot start the command with /bin/sh")?;
    let deadline = Instant::now() + timeout;
    while child.try_wait()?.is_none() {
        if Instant::now() >= deadline {
            // No part of this attempt may outlive it and overwrite the result of a later batch.
            let killed = kill_process_group(Pid::from_child(&child), Signal::KILL);
            child.wait()?;
            killed.context("the command exceeded --timeout, and could not be killed")?;
            bail!("the command was killed after the --timeout of {timeout:?}");
        }
        std::thread::sleep(EXIT_POLL);
    }
    let status = child.wait()?;
    ensure!(status.success(), "the command failed with {status}");
    Ok(())
}

fn spawn(command: &OsStr, lines: &str) -> io::Result<Child> {
    // Unlike a pipe, a file holds the whole batch even if this process dies while it is read.
    let input = trefoil_platform::anonymous_file("trefoil-changes")?;
    input.write_all_at(lines.as_bytes(), 0)?;
    Command::new("/bin/sh").arg("-c").arg(command).stdin(input).process_group(0).spawn()
}
