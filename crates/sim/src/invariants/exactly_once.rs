//! P19: a forwarded write ends in `-UNKNOWN` only within the guarantee's limits.
//! [`super::honest_errors`] checks that none runs twice.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_log::verify;
use trefoil_node::node::Node;
use trefoil_replica::storage::data_dir::stream;
use trefoil_wire::refusal::Refusal;

use super::Checker;
use crate::world::{Host, MS, Machine, Micros, SECOND, World};

/// The default `leader-wait`, less the drift of a clock.
const LEADER_WAIT: Micros = 4_800_000;
/// How long a node's time may run fast after its system clock was stepped.
const CLOCK_SETTLES: Micros = 10 * SECOND;
/// A node must keep its log for the default `forward-timeout` and `leader-wait`.
const LOG_HELD: Micros = 15 * SECOND;
const SAMPLE_INTERVAL: Micros = 50 * MS;

/// The recent ends of a node's log, since its last start, truncation, repair or full sync.
#[derive(Default)]
pub(super) struct LogEnds(VecDeque<LogEnd>);

struct LogEnd {
    at: Micros,
    lsn: Lsn,
    bytes: u64,
}

impl LogEnds {
    pub(super) fn observe(&mut self, now: Micros, node: &Node) {
        if self.0.back().is_some_and(|last| now < last.at + SAMPLE_INTERVAL) {
            return;
        }
        let Some(extent) = node.replica.log.extent() else { return };
        let kept = extent.end.floor.oldest..=extent.end.lsn;
        if self.0.back().is_some_and(|last| !kept.contains(&last.lsn)) {
            self.0.clear();
        }
        self.0.pop_front_if(|first| now > first.at + LOG_HELD);
        self.0.push_back(LogEnd { at: now, lsn: extent.end.lsn, bytes: extent.end_bytes });
    }

    /// Whether the node has logged a record so recently that no snapshot may have trimmed it.
    fn must_keep(&self, now: Micros, node: &Node, lsn: Lsn) -> bool {
        let before = self.0.iter().rfind(|end| end.lsn < lsn && now <= end.at + LOG_HELD);
        let bytes_max = node.replica.settings.replication.max_retained_log.load(Relaxed);
        self.0.back().is_some_and(|last| last.lsn >= lsn)
            && (before.zip(node.replica.log.extent()))
                .is_some_and(|(before, extent)| extent.end_bytes <= before.bytes + bytes_max)
    }
}

impl Checker {
    /// Checks the error for a write that has waited from `sent_at` until now.
    pub(crate) fn check_unknown(
        &mut self,
        world: &World,
        host: Host,
        sent_at: Micros,
        error: &str,
    ) {
        let (promises, now) = (&self.promises, world.now);
        let is_forwarded = [Refusal::WriteReplyLost, Refusal::ReadReplyLost, Refusal::NotRepeated]
            .iter()
            .any(|it| it.is_cause_of(error));
        if !is_forwarded || !promises.is_managed || promises.has_quorums {
            return;
        }
        self.coverage.note("forwarded UNKNOWN: checked");
        let has_stepped = promises.clock_stepped_at.is_some_and(|at| now < at + CLOCK_SETTLES);
        let is_excused = (error.contains("leader-wait")
            && (now >= sent_at + LEADER_WAIT || has_stepped))
            || (error.contains("another region or shard")
                && (promises.is_merging || promises.is_sharded)
                && !(promises.is_always_strict || promises.has_homes))
            // P19 does not cover failovers that may lose writes.
            || (error.contains("former leader") && !promises.is_always_strict)
            || (error.contains("its home was deposed") && promises.elects_homes)
            || (error.contains("another cluster") && promises.is_forced);
        if missing_record(error).is_some_and(|lsn| self.is_trimmed(world, host, sent_at, lsn)) {
            self.coverage.note("forwarded UNKNOWN: excused, the log was trimmed");
        } else if self.names_damaged_segment(host, sent_at, error) {
            self.coverage.note("forwarded UNKNOWN: excused, the log was damaged");
        } else if is_excused {
            self.coverage.note("forwarded UNKNOWN: excused by another limit of P19");
        } else {
            self.fail("P19", format!("n{host} answers: {error}"));
        }
    }

    /// The leaders that `host` can have asked since `sent_at`.
    fn leaders_asked(&self, host: Host, sent_at: Micros) -> impl Iterator<Item = Host> {
        (0..self.nodes.len()).filter(move |&leader| {
            (self.promises.is_sharded
                || self.promises.forwards_between_regions
                || self.nodes[leader].group == self.nodes[host].group)
                && self.nodes[leader].led_at >= Some(sent_at)
        })
    }

    /// Whether one of those leaders lacks a record, and may.
    fn is_trimmed(&self, world: &World, host: Host, sent_at: Micros, lsn: Lsn) -> bool {
        self.leaders_asked(host, sent_at).any(|leader| {
            let (ends, machine) = (&self.nodes[leader].log_ends, &world.machines[leader]);
            log_starts_after(machine, lsn)
                && !machine.node().is_some_and(|it| ends.must_keep(world.now, it, lsn))
        })
    }

    /// Whether the error names a segment that the run has damaged on one of those leaders.
    fn names_damaged_segment(&self, host: Host, sent_at: Micros, error: &str) -> bool {
        let mut files = self.leaders_asked(host, sent_at).flat_map(|it| self.damaged_files(it));
        files.any(|name| name.starts_with("wal-") && error.contains(name))
    }
}

/// The first record that an error claims to be missing from the log.
fn missing_record(error: &str) -> Option<Lsn> {
    let (after, _) = error.split_once("the records after ")?.1.split_once(' ')?;
    Some(Lsn(after.parse().ok()?).next())
}

fn log_starts_after(machine: &Machine, lsn: Lsn) -> bool {
    // The log gives up a segment before the sync thread removes its file.
    let written = machine.node().and_then(|node| node.replica.log.written_end());
    written.is_some_and(|written| written.floor.oldest > lsn)
        || verify(&machine.disk, None).is_ok_and(|report| {
            let mut ranges = report.tally.segments.iter().filter_map(|it| it.range(stream()));
            ranges.all(|range| range.first > lsn)
        })
}
