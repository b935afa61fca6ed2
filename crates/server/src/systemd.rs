//! Reports to a `Type=notify` unit: readiness, a status line, and requests for more time.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;
use trefoil_config::settings::ProcessSettings;

use crate::http::{Http, Phase};
use crate::spawn::spawn;

const TICK: Duration = Duration::from_millis(500);
/// The time that a starting or stopping node asks for whenever it has made progress.
const EXTENSION: Duration = Duration::from_secs(90);
/// Less I/O than this in one tick is background activity, not progress.
const PROGRESS_BYTES_MIN: u64 = 16 << 10;
/// A node that has waited this long for other nodes counts as started. They may be started only
/// after `systemctl start` has returned on this machine.
const WAITING_TICKS_MAX: u32 = 10;

static SOCKET: OnceLock<String> = OnceLock::new();
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Enables the reports if `supervised` is set and systemd has passed its socket. Returns whether
/// they are enabled.
pub(crate) fn attach(settings: &ProcessSettings) -> bool {
    let socket = std::env::var("NOTIFY_SOCKET").ok();
    let socket = socket.filter(|_| settings.supervised.load(Relaxed) != 0);
    socket.is_some_and(|socket| SOCKET.set(socket).is_ok())
}

/// Sends assignments such as `READY=1`, one per line, if systemd supervises this process.
pub(crate) fn notify(message: &str) {
    let Some(socket) = SOCKET.get() else { return };
    if let Err(error) = send(socket, message)
        && !HAS_FAILED.swap(true, Relaxed)
    {
        tracing::warn!("cannot report to systemd at {socket}: {error}");
    }
}

fn send(socket: &str, message: &str) -> io::Result<usize> {
    let address = match socket.strip_prefix('@') {
        Some(name) => trefoil_platform::abstract_address(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(Duration::from_secs(5)))?;
    sender.send_to_addr(message.as_bytes(), &address)
}

/// Starts the thread that reports the node's phase until the process ends.
pub(crate) fn report_phases(http: &Http) -> Result<()> {
    if SOCKET.get().is_none() {
        return Ok(());
    }
    let phase = http.phase_source();
    spawn("systemd".into(), move || {
        let mut reporter = Reporter::default();
        loop {
            // I/O measures every long step of start-up and shutdown, without a counter in each.
            let lines = reporter.tick(&phase(), trefoil_platform::transferred_bytes());
            if !lines.is_empty() {
                notify(&lines.join("\n"));
            }
            std::thread::sleep(TICK);
        }
    })?;
    Ok(())
}

/// Decides what to send at each tick.
#[derive(Default)]
struct Reporter {
    status: String,
    bytes: u64,
    waiting_ticks: u32,
}

impl Reporter {
    fn tick(&mut self, phase: &Phase, bytes: Option<u64>) -> Vec<String> {
        // Without a counter, a slow start is safer than one that is killed again and again.
        let has_progress = bytes.is_none_or(|bytes| bytes >= self.bytes + PROGRESS_BYTES_MIN);
        self.bytes = bytes.unwrap_or_default();
        let is_waiting = matches!(phase, Phase::Waiting(_));
        self.waiting_ticks = if is_waiting { self.waiting_ticks.saturating_add(1) } else { 0 };
        let status = match (phase, self.bytes >> 20) {
            (Phase::Loading, 0) => "loading".into(),
            (Phase::Loading, mebibytes) => format!("loading: {mebibytes} MiB read or written"),
            (Phase::Waiting(reason) | Phase::Unready(reason), _) => format!("not ready: {reason}"),
            (Phase::Ready, _) => "ready".into(),
            (Phase::Stopping, _) => "stopping".into(),
        };
        let mut lines = Vec::new();
        if status != self.status {
            // A reason can quote another node, which must not be able to add an assignment.
            lines.push(format!("STATUS={}", crate::terminal::escape(&status)));
            self.status = status;
        }
        if has_progress && matches!(phase, Phase::Loading | Phase::Stopping) {
            lines.push(format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
        }
        if self.waiting_ticks == WAITING_TICKS_MAX {
            lines.push("READY=1".into());
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTEND: &str = "EXTEND_TIMEOUT_USEC=90000000";

    #[test]
    fn only_progress_in_a_start_or_stop_extends_the_timeout() {
        let mut reporter = Reporter::default();
        let loading = "STATUS=loading: 3 MiB read or written";
        assert_eq!(reporter.tick(&Phase::Loading, Some(3 << 20)), [loading, EXTEND]);
        assert!(reporter.tick(&Phase::Loading, Some((3 << 20) + 100)).is_empty());
        assert_eq!(reporter.tick(&Phase::Ready, Some(4 << 20)), ["STATUS=ready"]);
        assert_eq!(reporter.tick(&Phase::Stopping, Some(5 << 20)), ["STATUS=stopping", EXTEND]);
        assert_eq!(reporter.tick(&Phase::Stopping, None), [EXTEND]);
    }

    #[test]
    fn a_long_wait_for_peers_completes_the_start_once() {
        let (mut reporter, waiting) = (Reporter::default(), Phase::Waiting("a\nREADY=1".into()));
        assert_eq!(reporter.tick(&waiting, Some(0)), [r"STATUS=not ready: a\nREADY=1"]);
        let later = (0..3 * WAITING_TICKS_MAX).flat_map(|_| reporter.tick(&waiting, Some(0)));
        assert_eq!(later.collect::<Vec<_>>(), ["READY=1"]);
    }
}
