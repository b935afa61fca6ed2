//! The cutover from a Redis source, which the tool can neither pause nor fence.
//!
//! The target opens only after a comparison of all keys during which the source did not change.
//! The evidence for that is the source's counter of changes. Without one, the comparison must
//! follow another and find no difference. A notification of a write always voids it, and so does a
//! save, which resets the counter.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::mirror::Mirror;
use super::report::skew_warning;
use crate::migrate::MigrateOptions;
use crate::migrate::cluster::Cluster;
use crate::migrate::cutover::{CUT_OVER_ALREADY, TOO_LATE_TO_ABORT};
use crate::progress::say;

/// The time without a write that precedes each comparison, which can be very short.
const QUIET_TIME: Duration = Duration::from_secs(2);
const COUNTER: &str = "rdb_changes_since_last_save";
const UNVERIFIED: &str = "Cannot verify that the source took no write after the comparison";

/// The source's signs of writes at one moment.
struct Activity {
    /// Each primary's [`COUNTER`], and the time of the save that has last reset it.
    counters: Vec<(u64, Option<u64>)>,
    notified: u64,
}

impl Activity {
    fn of(mirror: &mut Mirror<'_>) -> Result<Activity> {
        mirror.refresh()?;
        Ok(Activity::as_refreshed(mirror))
    }

    /// Takes the counters from the last reply to INFO.
    fn as_refreshed(mirror: &Mirror<'_>) -> Activity {
        mirror.notifications.flush();
        let primaries = mirror.source.primaries.iter().filter(|_| !mirror.options.ignore_counter);
        let counters =
            primaries.map(|it| (it.number(COUNTER).unwrap_or(0), it.number("rdb_last_save_time")));
        Activity { counters: counters.collect(), notified: mirror.notifications.changes().writes }
    }

    /// Describes a write that has happened between this moment and a later one.
    fn write_before(&self, later: &Activity, mirror: &Mirror<'_>) -> Option<String> {
        if later.notified > self.notified {
            return Some(format!("{} was written", mirror.notifications.changes().last_write()));
        }
        let at = self.counters.iter().zip(&later.counters).position(|(old, new)| new.0 > old.0)?;
        let address = &mirror.source.primaries[at].node.address;
        Some(format!("{COUNTER} is rising on {address} (see --ignore-counter)"))
    }

    /// Whether a save may hide a write from [`Activity::write_before`], if that has found none.
    fn is_reset_at(&self, later: &Activity) -> bool {
        self.counters != later.counters
    }

    /// Whether the counters prove that nothing has changed. A proxy may always report 0.
    fn is_unchanged_at(&self, later: &Activity) -> bool {
        self.counters == later.counters && self.counters.iter().any(|it| it.0 > 0)
    }
}

pub(in crate::migrate) fn cut_over(mut mirror: Mirror<'_>) -> Result<()> {
    if let Some(warning) = skew_warning(&mut mirror.source, &mut mirror.target)? {
        bail!("the target stays closed. {warning}");
    }
    let verified = verify(&mut mirror)?;
    say("opening the target");
    let sent = mirror.target.entry().ask(&["MIGRATION", "OPEN", &mirror.token]);
    let opened = sent.and_then(|_| mirror.target.await_opened());
    // OPEN may have worked despite an error, and no later attempt can look for these writes.
    let refreshed = mirror.source.refresh();
    let now = Activity::as_refreshed(&mirror);
    if let Some(write) = verified.write_before(&now, &mirror) {
        let state = if opened.is_ok() { "is" } else { "may be" };
        bail!(
            "the target {state} open, but lacks a write that the source took after the \
             comparison: {write}"
        );
    }
    opened?;
    match refreshed {
        // The source may be shut down from now on, which is no failure.
        Err(error) => say(&format!("{UNVERIFIED}: {error:#}.")),
        Ok(()) if verified.is_reset_at(&now) => {
            say(&format!("{UNVERIFIED}: a save has reset {COUNTER}."));
        }
        Ok(()) => {}
    }
    let address = &mirror.target.entry().address;
    say(&format!(
        "The cutover is complete: all keys were compared, and {address} takes the writes. The \
         source is not fenced, so point every client at the target before you start it."
    ));
    Ok(())
}

/// Returns once all nodes of the target are equal to a source that takes no writes.
fn verify(mirror: &mut Mirror<'_>) -> Result<Activity> {
    let (begun, mut has_compared, mut has_waited) = (Instant::now(), false, false);
    let (mut has_seen_save, timeout) = (false, mirror.options.timeout);
    let may_wait = || begun.elapsed().as_secs() < timeout;
    loop {
        let before = Activity::of(mirror)?;
        std::thread::sleep(QUIET_TIME);
        let mut write = before.write_before(&Activity::of(mirror)?, mirror);
        if write.is_none() {
            say("comparing all keys; keep the writers stopped");
            mirror.compare()?;
            mirror.target.barrier()?;
            let after = Activity::of(mirror)?;
            let is_repeated = std::mem::replace(&mut has_compared, true);
            write = before.write_before(&after, mirror);
            if write.is_none() && before.is_reset_at(&after) {
                // The writes before the cutover can trigger one save, however short --timeout is.
                ensure!(
                    !std::mem::replace(&mut has_seen_save, true) || may_wait(),
                    "the target stays closed, because the source's saves keep resetting {COUNTER}, \
                     which can hide a write; stop all writers and backups, and repeat this command"
                );
                say(&format!("a save has reset {COUNTER}, so the comparison is repeated"));
                continue;
            }
            let is_confirmed = is_repeated && mirror.difference.is_none();
            if write.is_none() && (is_confirmed || before.is_unchanged_at(&after)) {
                return Ok(after);
            }
            let difference = mirror.difference.take().filter(|_| is_repeated);
            write = write.or(difference.map(|it| format!("{it} has changed")));
        }
        let Some(write) = write else { continue };
        ensure!(
            may_wait(),
            "the target stays closed, because the source still takes writes: {write}; stop all \
             writers, including the consumers of queues and streams, and repeat this command"
        );
        if !std::mem::replace(&mut has_waited, true) {
            say(&format!("Stop all writers now. The source still takes writes: {write}."));
        }
    }
}

/// Ends a run that finds the target open. That may have new writes, so nothing is compared.
pub(in crate::migrate) fn on_opened(target: &mut Cluster, options: &MigrateOptions) -> Result<()> {
    ensure!(!options.abort, TOO_LATE_TO_ABORT);
    target.await_opened()?;
    say(CUT_OVER_ALREADY);
    if options.cutover {
        say(&format!("{UNVERIFIED}: an earlier attempt has opened the target."));
    }
    Ok(())
}
