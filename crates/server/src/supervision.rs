//! Running under an init script: `daemonize` and `pidfile`.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result, bail};
use trefoil_config::settings::ProcessSettings;

use crate::runtime_file::RuntimeFile;

/// Set in the environment of the background process.
const IS_DAEMON: &str = "TREFOIL_DAEMON";

/// Starts the background process if `daemonize` asks for one. Returns true in the foreground
/// process, once the node is ready, so that startup errors reach the terminal and the exit status.
pub(crate) fn daemonize(settings: &ProcessSettings) -> Result<bool> {
    if !settings.daemonize.load(Relaxed) {
        return Ok(false);
    }
    if std::env::var_os(IS_DAEMON).is_some() {
        // EPERM: a node that has restarted itself to rejoin already leads its session. Asking
        // `getsid` first would fail in a PID namespace that does not contain the session's leader.
        return match rustix::process::setsid() {
            Ok(_) | Err(rustix::io::Errno::PERM) => Ok(false),
            Err(error) => Err(error).context("cannot detach from the terminal"),
        };
    }
    let (output, writer) = io::pipe()?;
    let mut daemon = Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env(IS_DAEMON, "1")
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .context("cannot start the background process")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        // The daemon runs whether or not anything reads these lines.
        if line.starts_with("ready ") {
            let _ = writeln!(io::stdout(), "{line}");
            return Ok(true);
        }
        let _ = writeln!(io::stderr(), "{line}");
    }
    bail!("the background process ended during startup ({})", daemon.wait()?)
}

/// Writes `pidfile`. Failure is only a warning, as in Redis: stock files name a path that needs
/// root.
pub(crate) fn pidfile(settings: &ProcessSettings) -> Option<RuntimeFile> {
    let name = settings.pidfile.read().unwrap_or_else(PoisonError::into_inner);
    let path = (!name.is_empty()).then(|| String::from_utf8_lossy(&name).into_owned())?;
    RuntimeFile::write_pid(path.as_ref(), 0o644)
        .inspect_err(|error| tracing::warn!("pidfile: {error:#}"))
        .ok()
}
