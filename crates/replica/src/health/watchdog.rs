//! Finds the parts of a node that have work and make no progress.
//!
//! A part is stalled when its counter has not changed over several samples. Only the time between
//! samples that follow each other closely counts, so a pause of the whole process is not blamed on
//! a part. The watchdog takes no lock that is held during a command or during I/O.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{RegionId, SortedMap};
use trefoil_config::settings::Fsync;
use trefoil_telemetry::server_log::{OutputProgress, SERVER_LOG};

use crate::health::capacity::GrowthMeter;
use crate::health::{Cause, Problem};
use crate::repair::scrub::state::Check;
use crate::replica::Replica;
use crate::single_leader::replication::Role;
use crate::storage::wal::LogHealth;

/// The limits under the default `failover-timeout`. A thread gets longer than the disk, because a
/// command can be slow for a good reason.
const DISK_MS: u64 = 3_000;
const THREAD_MS: u64 = 5_000;
/// A worker gets no new connections after this long.
const AVOID_WORKER_MS: u64 = 1_000;
/// A refused connection or a dropped line of the server log is reported for this long.
const REFUSAL_MS: u64 = 10_000;
/// A pass of the scrub is overdue after two intervals and this long.
const SCRUB_GRACE_MS: u64 = 3_600_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Worker(usize),
    Peers,
    Applier,
    Receiver(RegionId),
    LogWrite,
    LogSync,
    LogSpace,
    SyncHold,
    Acks,
    SlotMove,
    Refusals,
    ServerLog,
    DroppedLines,
    Scrub(usize),
}

/// The progress of a node's parts, as of the last sample.
#[derive(Default)]
pub struct Watchdog {
    sampled_ms: u64,
    /// The time that the current sample adds.
    elapsed_ms: u64,
    /// For each part that has work: its counter, and for how long that has not changed.
    parts: SortedMap<Part, (u64, u64)>,
    is_log_failing: bool,
    growth: GrowthMeter,
}

impl Watchdog {
    /// The longest time between two calls of [`Watchdog::sample`].
    pub const INTERVAL_MS: u64 = 250;

    /// Publishes the stalled parts as the node's problems, after the caller's `others`.
    pub fn sample(&mut self, replica: &Replica, now_ms: u64, others: Vec<Problem>) {
        replica.notice_freeze();
        self.growth.sample(replica, now_ms);
        let before_ms = std::mem::replace(&mut self.sampled_ms, now_ms);
        self.elapsed_ms = now_ms.saturating_sub(before_ms).min(2 * Watchdog::INTERVAL_MS);
        let timers = replica.control_plane.timers();
        let (disk_ms, thread_ms) = (timers.scale(DISK_MS), timers.scale(THREAD_MS));
        let mut found = others;
        found.extend(self.check_log(replica, disk_ms));
        found.extend(self.check_workers(replica, thread_ms));
        found.extend(self.check_replication_threads(replica, thread_ms));
        found.extend(self.check_acks(replica, thread_ms));
        found.extend(Check::ALL.into_iter().filter_map(|check| self.check_scrub(replica, check)));
        let is_frozen = replica.sharding.table().is_some_and(|table| table.is_holding());
        let is_frozen = is_frozen && replica.replication.is_leading();
        if self.unchanged_ms(Part::SlotMove, is_frozen.then_some(0)) >= thread_ms {
            found.push(Cause::SlotsFrozen.because("commands are waiting for a slot migration"));
        }
        let refusals = replica.vitals.refused_clients.count();
        if self.unchanged_ms(Part::Refusals, refusals) < REFUSAL_MS && refusals.is_some() {
            found.push(Cause::ClientsRefused.because("connections are refused for lack of room"));
        }
        found.extend(self.check_server_log(&SERVER_LOG));
        log_changes(&replica.vitals.set_problems(found.clone()), &found);
    }

    /// Whether the log has refused writes for so long that another node should lead.
    #[must_use]
    pub fn is_log_failing(&self) -> bool {
        self.is_log_failing
    }

    /// How long a part's counter has had this value. `None` means that the part has no work.
    fn unchanged_ms(&mut self, part: Part, counter: Option<u64>) -> u64 {
        let before = self.parts.remove(&part);
        let Some(counter) = counter else { return 0 };
        let same = before.filter(|(seen, _)| *seen == counter);
        let ms = same.map_or(0, |(_, ms)| ms + self.elapsed_ms);
        self.parts.insert(part, (counter, ms));
        ms
    }

    fn check_scrub(&mut self, replica: &Replica, check: Check) -> Option<Problem> {
        let interval_ms = replica.settings.scrub.interval_ms();
        let verified_ms = replica.scrub.update(check, |it| it.applies.then_some(it.verified_ms));
        let verified_ms = verified_ms.filter(|_| interval_ms > 0);
        let mut waited_ms = self.unchanged_ms(Part::Scrub(check as usize), verified_ms);
        // A region's new leader does not know when its predecessor compared the members.
        if check != Check::Members && waited_ms >= SCRUB_GRACE_MS && verified_ms > Some(0) {
            waited_ms = waited_ms.max(crate::control::clock::now_ms().saturating_sub(verified_ms?));
        }
        (waited_ms >= 2 * interval_ms + SCRUB_GRACE_MS).then(|| {
            let (name, hours) = (check.name(), waited_ms / 3_600_000);
            Cause::ScrubOverdue
                .because(format!("the scrub has not verified its {name} for {hours} h"))
        })
    }

    fn check_log(&mut self, replica: &Replica, limit_ms: u64) -> Option<Problem> {
        let (log, health) = (&replica.log, replica.log.health());
        let (appended, durable) = (log.appended(), log.durable());
        let refuses = (health != LogHealth::Writing).then_some(0);
        self.is_log_failing = self.unchanged_ms(Part::LogSpace, refuses) >= limit_ms;
        // A failed write has its own cause, and the log thread also loads snapshots. A follower
        // that is not ready may be a former leader whose last write hangs.
        let is_watched =
            health != LogHealth::Stalled && replica.replication.role() != Role::Loading;
        let has_work = (log.bytes() > 0 && !is_loading(replica)) || log.is_writing.load(Relaxed);
        let writes = (is_watched && has_work).then_some(appended.0);
        let syncs =
            (is_watched && log.fsync() != Fsync::No && durable < appended).then_some(durable.0);
        let write_ms = self.unchanged_ms(Part::LogWrite, writes);
        let holds = (is_watched && log.syncs.is_overdue()).then(|| log.syncs.holds());
        let (sync_ms, hold_ms) =
            (self.unchanged_ms(Part::LogSync, syncs), self.unchanged_ms(Part::SyncHold, holds));
        let awaited_sync_ms = if log.fsync() == Fsync::Always { sync_ms } else { hold_ms };
        log.set_stalled_ms(write_ms.max(awaited_sync_ms));
        let sync_ms = sync_ms.max(hold_ms);
        let (what, ms) =
            if sync_ms >= limit_ms { ("synced", sync_ms) } else { ("written", write_ms) };
        let text = || format!("the log has not been {what} for {} s", ms / 1_000);
        (ms >= limit_ms).then(|| Cause::DiskStalled.because(text()))
    }

    fn check_server_log(&mut self, log: &OutputProgress) -> Option<Problem> {
        let (finished, overflowed) = (log.finished.load(Relaxed), log.overflowed.load(Relaxed));
        let has_work = finished < log.queued.load(Relaxed);
        let blocked_ms = self.unchanged_ms(Part::ServerLog, has_work.then_some(finished));
        let whole_ms = self.unchanged_ms(Part::DroppedLines, Some(overflowed));
        let state = match blocked_ms {
            DISK_MS.. => format!("has been blocked for {} s", blocked_ms / 1_000),
            _ if overflowed > 0 && whole_ms < REFUSAL_MS => "has not kept up".into(),
            _ => return None,
        };
        let dropped = log.dropped.load(Relaxed);
        let text = format!("the output of its server log {state} (dropped lines: {dropped})");
        Some(Cause::LogBlocked.because(text))
    }

    fn check_workers(&mut self, replica: &Replica, limit_ms: u64) -> Option<Problem> {
        let mut longest_ms = 0;
        for (index, worker) in replica.vitals.workers.iter().enumerate() {
            let ms = self.unchanged_ms(Part::Worker(index), worker.heartbeat.count());
            if worker.is_stuck.load(Relaxed) != (ms >= AVOID_WORKER_MS) {
                worker.is_stuck.store(ms >= AVOID_WORKER_MS, Relaxed);
            }
            longest_ms = longest_ms.max(ms);
        }
        let seconds = longest_ms / 1_000;
        (longest_ms >= limit_ms).then(|| match replica.special.load(Relaxed) & Replica::BUSY {
            0 => stalled("a worker thread", longest_ms),
            _ => Cause::ScriptBusy.because(format!("a script has been running for {seconds} s")),
        })
    }

    fn check_replication_threads(&mut self, replica: &Replica, limit_ms: u64) -> Option<Problem> {
        let (vitals, applier) = (&replica.vitals, &replica.applier);
        let applies = !is_loading(replica) && applier.has_work();
        let mut threads = vec![
            (Part::Peers, vitals.peers.count(), "the replication thread"),
            (Part::Applier, applies.then(|| applier.applied().0), "the applier thread"),
        ];
        for peer in replica.members().others() {
            threads.push((Part::Receiver(peer), vitals.receiver(peer).count(), "a WAL receiver"));
        }
        let times =
            threads.into_iter().map(|(it, count, name)| (self.unchanged_ms(it, count), name));
        times.max().filter(|(ms, _)| *ms >= limit_ms).map(|(ms, name)| stalled(name, ms))
    }

    fn check_acks(&mut self, replica: &Replica, limit_ms: u64) -> Option<Problem> {
        let released = replica.released();
        let waits = replica.replication.is_leading()
            && replica.control_plane.lease.holds()
            && released < replica.acknowledged();
        let ms = self.unchanged_ms(Part::Acks, waits.then_some(released.0));
        let text = || format!("other nodes have not acknowledged a write for {} s", ms / 1_000);
        (ms >= limit_ms).then(|| Cause::AcksOverdue.because(text()))
    }
}

fn is_loading(replica: &Replica) -> bool {
    let replication = &replica.replication;
    match replication.role() {
        Role::Loading => true,
        Role::Following => !replication.is_ready(),
        Role::Leading | Role::Recovering | Role::Deposed => false,
    }
}

fn stalled(thread: &str, ms: u64) -> Problem {
    Cause::ThreadStalled.because(format!("{thread} has been stalled for {} s", ms / 1_000))
}

/// Logs the beginning and the end of a stall. Other causes are logged where they arise.
fn log_changes(before: &[Problem], now: &[Problem]) {
    use Cause::{AcksOverdue, ControlLogStalled, DiskStalled, ScriptBusy, ThreadStalled};
    for cause in [DiskStalled, ThreadStalled, ScriptBusy, AcksOverdue, ControlLogStalled] {
        match [before, now].map(|problems| problems.iter().find(|it| it.cause == cause)) {
            [None, Some(problem)] => tracing::warn!("{problem}: {}", cause.advice()),
            [Some(problem), None] => tracing::info!("recovered after {problem}"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Lsn;

    use super::*;
    use crate::health::readiness::readiness;
    use crate::host::NoHost;

    fn run(
        watchdog: &mut Watchdog,
        replica: &Replica,
        ms: u64,
        turning: &[usize],
    ) -> Option<Cause> {
        for _ in 0..ms / 250 {
            turning.iter().for_each(|worker| replica.vitals.on_worker_turn(*worker));
            watchdog.sample(replica, watchdog.sampled_ms + 250, Vec::new());
        }
        readiness(replica).err().map(|problem| problem.cause)
    }

    #[test]
    fn one_stuck_worker_makes_the_node_unready_until_it_turns_again() {
        let (replica, mut watchdog) = (Replica::for_tests(NoHost), Watchdog::default());
        assert_eq!(run(&mut watchdog, &replica, 10_000, &[0, 1]), None);
        assert_eq!(run(&mut watchdog, &replica, 4_000, &[0]), None);
        assert!(replica.vitals.is_worker_stuck(1) && !replica.vitals.is_worker_stuck(0));
        assert_eq!(run(&mut watchdog, &replica, 1_000, &[0]), Some(Cause::ThreadStalled));
        assert_eq!(run(&mut watchdog, &replica, 250, &[0, 1]), None);
    }

    #[test]
    fn a_scrub_is_overdue_only_while_it_is_scheduled_and_completes_no_pass() {
        let replica = Replica::for_tests(NoHost);
        let mut watchdog = Watchdog { elapsed_ms: 3_600_000, ..Watchdog::default() };
        let mut hours_until_overdue =
            || (0..100).position(|_| watchdog.check_scrub(&replica, Check::Members).is_some());
        assert_eq!(hours_until_overdue(), None);
        replica.scrub.update(Check::Members, |it| it.applies = true);
        assert_eq!(hours_until_overdue(), Some(49));
        replica.scrub.update(Check::Members, |it| it.verified_ms = 1);
        assert_eq!(hours_until_overdue(), Some(49));
        replica.settings.scrub.interval_s.store(0, Relaxed);
        assert_eq!(hours_until_overdue(), None);
    }

    #[test]
    fn a_pause_of_the_whole_process_is_not_a_stall() {
        let (replica, mut watchdog) = (Replica::for_tests(NoHost), Watchdog::default());
        run(&mut watchdog, &replica, 1_000, &[0, 1]);
        watchdog.sample(&replica, 60_000, Vec::new());
        assert!(!replica.vitals.is_stalled());
    }

    #[test]
    fn an_unsynced_log_is_a_stall_unless_syncs_are_off() {
        let (replica, mut watchdog) = (Replica::for_tests(NoHost), Watchdog::default());
        replica.log.set_fsync(Fsync::No);
        replica.log.set_progress(Lsn(2), Lsn(1));
        assert_eq!(run(&mut watchdog, &replica, 10_000, &[0, 1]), None);
        replica.log.set_fsync(Fsync::Everysec);
        assert_eq!(run(&mut watchdog, &replica, 3_250, &[0, 1]), Some(Cause::DiskStalled));
        assert!(!replica.log.holds_writes(), "no reply waits for this sync");
        replica.log.set_fsync(Fsync::Always);
        run(&mut watchdog, &replica, 250, &[0, 1]);
        assert!(replica.log.holds_writes());
        replica.log.set_progress(Lsn(2), Lsn(2));
        run(&mut watchdog, &replica, 250, &[0, 1]);
        assert!(!replica.log.holds_writes());
    }
}
