//! Schedules and paces the passes over all files.
//!
//! A pass is spread over at most half of `scrub-interval`, and the next one starts half an interval
//! after its end. Each byte is therefore read at least once in any interval.

use trefoil_log::{Disk, LOG_END};

use super::progress::Cursor;
use super::sweep::Sweep;
use super::{Activity, WAIT_MAX_MS};
use crate::repair::scrub::state::Check;
use crate::replica::Replica;
use crate::storage::metadata;

/// Bytes per second. Reading more slowly would only delay the result.
const RATE_MIN: u64 = 256 << 10;
/// The longest pause after a pass that could not check everything.
const RETRY_MS: u64 = 60_000;

struct Pass<F> {
    /// The latest request at its start.
    request: u64,
    is_requested: bool,
    /// `None` until the log thread has checked its open files and published its end.
    sweep: Option<Sweep<F>>,
    waited_ms: u64,
    /// The check of the small files and the control log, which comes last.
    metadata: Option<metadata::Pending>,
}

/// The current pass and the schedule of the next.
pub(super) struct Passes<D: Disk> {
    current: Option<Pass<D::File>>,
    /// Within a pass it never returns to an earlier file, unless the files are replaced.
    pub(super) cursor: Cursor,
    ended_ms: u64,
    /// The thousandths of bytes that may be read now. A large read makes it negative.
    credit: i64,
}

impl<D: Disk> Passes<D> {
    pub(super) fn new(cursor: Cursor, ended_ms: u64) -> Passes<D> {
        Passes { current: None, cursor, ended_ms, credit: 0 }
    }

    /// Does one unit of work. A pass does not end while a repair is making progress.
    pub(super) fn step(
        &mut self,
        replica: &Replica,
        disk: &D,
        now_ms: u64,
        elapsed_ms: u64,
        is_repairing: bool,
    ) -> Activity {
        self.schedule(replica, now_ms);
        let (Some(pass), log) = (&mut self.current, &replica.log) else { return Activity::Idle };
        if pass.sweep.take_if(|sweep| sweep.is_outdated(log)).is_some() {
            self.cursor = Cursor::default();
        }
        let Some(sweep) = &mut pass.sweep else {
            if !log.integrity.lock().is_check_wanted {
                pass.sweep = Sweep::full(log, disk, &self.cursor);
            }
            if pass.sweep.is_some() {
                report_minor_faults(replica);
                return Activity::Working;
            }
            pass.waited_ms += elapsed_ms;
            if pass.waited_ms >= WAIT_MAX_MS {
                let reason = "the log is not writable, or the data is being reloaded";
                self.end(replica, now_ms, Some(reason.into()));
            }
            return Activity::Waiting;
        };
        sweep.skip_obsolete(log);
        if sweep.is_done() {
            if is_repairing {
                return Activity::Idle;
            }
            let check = || metadata::check(replica, disk, now_ms);
            let Some(result) = pass.metadata.get_or_insert_with(check).poll(replica, now_ms) else {
                return Activity::Waiting;
            };
            debug_assert_eq!(sweep.position(), sweep.total_bytes, "a pass covers every file");
            let unverified = sweep.unverified.take().or(result.err());
            self.end(replica, now_ms, unverified);
            return Activity::Idle;
        }
        let rate = rate(replica, sweep.total_bytes, pass.is_requested).cast_signed();
        self.credit = (self.credit + rate * elapsed_ms.cast_signed()).min(rate * 1_000);
        if self.credit < 0 {
            return Activity::Idle;
        }
        self.credit -= sweep.step(log, disk).cast_signed() * 1_000;
        if let Some(cursor) = sweep.cursor() {
            debug_assert!(self.cursor.name <= cursor.name, "a pass reads the files in order");
            self.cursor = cursor;
        }
        let progress = (sweep.position(), sweep.total_bytes);
        replica.scrub.update(Check::Files, |it| (it.position, it.total) = progress);
        Activity::Working
    }

    /// Starts a pass if one is requested or due.
    fn schedule(&mut self, replica: &Replica, now_ms: u64) {
        let (request, settings) = (replica.scrub.requested(), &replica.settings.scrub);
        let (answered, has_failed) =
            replica.scrub.update(Check::Files, |it| (it.answered, it.unverified.is_some()));
        let (is_requested, pause_ms) = (request > answered, settings.interval_ms() / 2);
        self.current.take_if(|pass| !pass.is_requested && (is_requested || pause_ms == 0));
        let pause_ms = if has_failed { pause_ms.min(RETRY_MS) } else { pause_ms };
        let is_interrupted = self.cursor != Cursor::default();
        let is_due = pause_ms > 0 && (is_interrupted || now_ms.abs_diff(self.ended_ms) >= pause_ms);
        if self.current.is_some() || !(is_requested || is_due) {
            return;
        }
        if is_requested {
            self.cursor = Cursor::default();
        }
        self.credit = settings.bandwidth().cast_signed() * 1_000;
        self.current =
            Some(Pass { request, is_requested, sweep: None, waited_ms: 0, metadata: None });
        replica.log.integrity.lock().is_check_wanted = true;
        replica.log.ring();
    }

    fn end(&mut self, replica: &Replica, now_ms: u64, unverified: Option<String>) {
        let Some(pass) = self.current.take() else { return };
        (self.cursor, self.ended_ms) = (Cursor::default(), now_ms);
        replica.scrub.update(Check::Files, |status| {
            debug_assert!(status.answered <= pass.request, "requests are answered in order");
            if unverified.is_none() && status.faults.is_empty() {
                status.verified_ms = now_ms;
            }
            (status.answered, status.position, status.unverified) = (pass.request, 0, unverified);
        });
    }
}

/// The bytes per second at which a pass reads.
fn rate(replica: &Replica, total_bytes: u64, is_requested: bool) -> u64 {
    let settings = &replica.settings.scrub;
    let spread = (total_bytes * 2_000 / settings.interval_ms().max(1)).max(RATE_MIN);
    if is_requested { settings.bandwidth() } else { spread.min(settings.bandwidth()) }
}

/// Reports the log thread's findings about spares, stray segments and `log.end`.
pub(super) fn report_minor_faults(replica: &Replica) {
    let Some(faults) = replica.log.integrity.lock().minor_faults.take() else { return };
    if faults.iter().all(|(name, _)| name != LOG_END) {
        replica.scrub.on_repaired(Check::Files, LOG_END);
    }
    for (name, is_repaired) in faults {
        replica.scrub.on_fault(Check::Files, &name, format!("{name} cannot be rewritten"));
        if is_repaired {
            tracing::warn!("{name} was not as this node had left it, and has been repaired");
            replica.scrub.on_repaired(Check::Files, &name);
        }
    }
}
