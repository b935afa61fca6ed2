//! One round of one section: the servers take turns, and their samples go into the record.
//!
//! A sample that fails is recorded with its cause, and the round continues without it.

use std::time::Duration;

use anyhow::Result;
use xtask::terminal::warn;

use super::figures::{Mode, Row, Unit, median};
use super::load::{Measured, Tail};
use super::plan::Plan;
use super::record::{Failure, Record};
use super::sections::Section;
use super::servers::{Running, Server};
use crate::wait::rest;

pub(super) struct Round<'a> {
    pub(super) plan: &'a Plan,
    section: Section,
    /// Counts from 1.
    number: u32,
    record: &'a mut Record,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        section: Section,
        number: u32,
        record: &'a mut Record,
    ) -> Self {
        Round { plan, section, number, record }
    }

    /// Calls `measure` for each of `servers`, and returns the results of the calls that succeed.
    /// The baseline is skipped if there is none. Each round starts with a different server.
    pub(super) fn each<T>(
        &mut self,
        servers: &[Server],
        workload: &str,
        mut measure: impl FnMut(&mut Turn<'_>) -> Result<T>,
    ) -> Vec<T> {
        let mut servers = servers.to_vec();
        servers.retain(|server| self.plan.binaries.contains_key(server));
        let first = (self.number as usize - 1) % servers.len().max(1);
        servers.rotate_left(first);
        servers.into_iter().filter_map(|server| self.turn(server, workload, &mut measure)).collect()
    }

    /// Calls `measure` for each of several servers that are running at once. The samples of a
    /// pair are then only seconds apart.
    pub(super) fn each_running(
        &mut self,
        servers: &[Running],
        workload: &str,
        mut measure: impl FnMut(&mut Turn<'_>, &Running) -> Result<()>,
    ) {
        for running in servers {
            self.turn(running.server, workload, |turn| measure(turn, running));
        }
    }

    /// Adds, for each mode, the median of this round's ratios to Valkey over several workloads.
    /// There is none if one of their samples failed.
    pub(super) fn add_median(&mut self, metric: &str, workloads: &[&str]) {
        let name = format!("median of {}", workloads.len());
        self.each(&Server::ALL, &name, |turn| {
            for mode in Mode::ALL {
                let ratio = |workload: &&str| {
                    let row = &turn.rows[turn.position(workload, Some(mode), metric)?];
                    let sample = |server| row.sample(server, turn.round);
                    Some(sample(turn.server)? / sample(Server::Valkey)?)
                };
                let ratios: Option<Vec<f64>> = workloads.iter().map(ratio).collect();
                if let Some(median) = ratios.as_deref().and_then(median) {
                    turn.add_in_mode(mode, metric, Unit::Ratio, median);
                }
            }
            Ok(())
        });
    }

    /// Calls `measure` for one server, and records its failure.
    pub(super) fn turn<T>(
        &mut self,
        server: Server,
        workload: &str,
        measure: impl FnOnce(&mut Turn<'_>) -> Result<T>,
    ) -> Option<T> {
        // After Ctrl-C the remaining turns are skipped.
        rest(Duration::ZERO).ok()?;
        let Round { plan, section, number: round, .. } = *self;
        let rows = &mut self.record.rows;
        let error = match measure(&mut Turn { plan, server, round, section, workload, rows }) {
            Ok(result) => return Some(result),
            Err(error) => error,
        };
        rest(Duration::ZERO).ok()?;
        let sample = format!("{section}, round {round}, {server}, {workload}");
        let cause = format!("{error:#}");
        warn(&format!("failed: {sample}: {cause}"));
        self.record.failures.push(Failure { section, server, sample, cause });
        None
    }
}

/// One server's turn at one workload.
pub(super) struct Turn<'a> {
    pub(super) plan: &'a Plan,
    pub(super) server: Server,
    pub(super) round: u32,
    section: Section,
    workload: &'a str,
    rows: &'a mut Vec<Row>,
}

impl Turn<'_> {
    /// Adds a sample for this turn's workload.
    pub(super) fn add(&mut self, metric: &str, unit: Unit, value: f64) {
        self.add_for(self.workload, metric, unit, value);
    }

    /// Adds a sample, in a turn that covers several workloads.
    pub(super) fn add_for(&mut self, workload: &str, metric: &str, unit: Unit, value: f64) {
        let (server, round) = (self.server, self.round);
        let samples = self.row(workload, None, metric, unit).samples.entry(server).or_default();
        samples.insert(round, value);
    }

    /// Adds a sample for this turn's workload in one mode.
    pub(super) fn add_in_mode(&mut self, mode: Mode, metric: &str, unit: Unit, value: f64) {
        self.add_for_mode(self.workload, mode, metric, unit, value);
    }

    /// Adds a sample in one mode, in a turn that covers several workloads.
    pub(super) fn add_for_mode(
        &mut self,
        workload: &str,
        mode: Mode,
        metric: &str,
        unit: Unit,
        value: f64,
    ) {
        let (server, round) = (self.server, self.round);
        let row = self.row(workload, Some(mode), metric, unit);
        row.samples.entry(server).or_default().insert(round, value);
    }

    /// Adds a throughput, and how busy its load generator was.
    pub(super) fn add_throughput(&mut self, metric: &str, measured: &Measured) {
        self.add(metric, Unit::PerSecond, measured.requests_per_second);
        let (server, round) = (self.server, self.round);
        let row = self.row(self.workload, None, metric, Unit::PerSecond);
        row.generator_shares.entry(server).or_default().insert(round, measured.generator_share);
    }

    /// Adds the percentiles and the maximum of a latency.
    pub(super) fn add_tail(&mut self, workload: &str, tail: Tail) {
        let Tail { p99_us, p99_9_us, max_us } = tail;
        for (metric, value) in [("p99", p99_us), ("p99.9", p99_9_us), ("Longest wait", max_us)] {
            self.add_for(workload, metric, Unit::Milliseconds, value / 1e3);
        }
    }

    /// This server's sample from earlier in this round.
    pub(super) fn earlier(&self, workload: &str, metric: &str) -> Option<f64> {
        self.rows[self.position(workload, None, metric)?].sample(self.server, self.round)
    }

    fn position(&self, workload: &str, mode: Option<Mode>, metric: &str) -> Option<usize> {
        self.rows.iter().position(|row| {
            (row.section, row.mode) == (self.section, mode)
                && row.metric == metric
                && row.workload == workload
        })
    }

    fn row(&mut self, workload: &str, mode: Option<Mode>, metric: &str, unit: Unit) -> &mut Row {
        let at = self.position(workload, mode, metric).unwrap_or_else(|| {
            self.rows.push(Row { mode, ..Row::new(self.section, metric, workload, unit) });
            self.rows.len() - 1
        });
        &mut self.rows[at]
    }
}
