//! Waits that Ctrl-C and SIGTERM interrupt, so that a run can clean up. A second signal ends the
//! process at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// The polling interval.
const PACE: Duration = Duration::from_millis(10);

static INTERRUPTED: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Installs signal handlers, so that a signal interrupts waits instead of ending the process.
pub(crate) fn install_signal_handlers() -> Result<()> {
    let interrupted = Arc::clone(INTERRUPTED.get_or_init(Arc::default));
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_shutdown(signal, 130, Arc::clone(&interrupted))?;
        flag::register(signal, Arc::clone(&interrupted))?;
    }
    Ok(())
}

fn check() -> Result<()> {
    if INTERRUPTED.get().is_some_and(|interrupted| interrupted.load(Ordering::SeqCst)) {
        bail!("interrupted");
    }
    Ok(())
}

/// Sleeps for `time`. Fails if a signal has arrived.
pub(crate) fn rest(time: Duration) -> Result<()> {
    let end = Instant::now() + time;
    loop {
        check()?;
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        thread::sleep(left.min(PACE));
    }
}

/// Polls until the closure returns a value. On a timeout, the error includes `what` and the last
/// poll's error, if any.
pub(crate) fn wait_until<T>(
    what: &str,
    timeout: Duration,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let end = Instant::now() + timeout;
    loop {
        let seen = look();
        check()?;
        match seen {
            Ok(Some(found)) => return Ok(found),
            _ if Instant::now() > end => {
                let last = seen.err().map_or(String::new(), |error| format!(": {error:#}"));
                bail!("not within {} s: {what}{last}", timeout.as_secs());
            }
            _ => thread::sleep(PACE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_reports_the_last_error() {
        let mut looks = 0;
        let found = wait_until("a third look", Duration::from_secs(60), || {
            looks += 1;
            Ok((looks == 3).then_some(looks))
        });
        assert_eq!(found.ok(), Some(3));
        let none: Result<()> = wait_until("it", Duration::ZERO, || bail!("no reply"));
        let message = format!("{:#}", none.expect_err("the condition never holds"));
        assert_eq!(message, "not within 0 s: it: no reply");
    }
}
