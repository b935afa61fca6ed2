//! Starts each server in each mode, and measures the most expensive node of each.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::traffic::Traffic;
use crate::bench::figures::{Mode, Unit};
use crate::bench::process::CpuTimer;
use crate::bench::round::{Round, Turn};
use crate::bench::sections::TREFOIL_AND_VALKEY;
use crate::bench::sections::topology::start_in_mode;
use crate::bench::servers::{Running, Server};
use crate::wait::rest;

const BACKLOG_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling costs the server CPU time that is measured, so it is slow.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A lone server or a cluster.
pub(super) struct Deployment {
    pub(super) server: Server,
    pub(super) mode: Mode,
    pub(super) nodes: Vec<Running>,
}

impl Deployment {
    /// The node that clients use. With regions, it is the default home.
    pub(super) fn first(&self) -> &Running {
        &self.nodes[0]
    }

    /// The port of the first node.
    pub(super) fn port(&self) -> u16 {
        self.first().port
    }

    /// The second node, or the first if it is alone. With regions, it is not the default home.
    pub(super) fn second(&self) -> &Running {
        self.nodes.get(1).unwrap_or(&self.nodes[0])
    }

    /// Waits until every node has all writes, has dropped their CRDT metadata, and has freed what
    /// they deleted. A node keeps the metadata of a write until all others have merged it.
    pub(super) fn await_idle(&self) -> Result<()> {
        if self.mode != Mode::Lone {
            // During the first pass, a node may still receive writes from one that is polled later.
            for _ in 0..2 {
                self.await_zero("replication", "region_unsettled_keys")?;
            }
        }
        self.await_zero("memory", "lazyfree_pending_objects")
    }

    /// Waits until a field of INFO has been 0 on every node.
    pub(super) fn await_zero(&self, section: &str, field: &str) -> Result<()> {
        let started = Instant::now();
        for node in &self.nodes {
            let mut connection = node.connect()?;
            while connection.info_number(section, field)? != 0.0 {
                let waited = started.elapsed();
                ensure!(waited < BACKLOG_TIMEOUT, "{field} is not 0 after {waited:.0?}");
                rest(POLL_INTERVAL)?;
            }
        }
        Ok(())
    }

    /// Runs `work`, and returns the CPU seconds that the busiest node used until all were idle.
    pub(super) fn cpu_seconds(&self, work: impl FnOnce() -> Result<()>) -> Result<f64> {
        let timers = self.nodes.iter().map(|node| CpuTimer::start(node.pid()));
        let timers = timers.collect::<Result<Vec<_>>>()?;
        work()?;
        self.await_idle()?;
        timers.iter().try_fold(0.0, |most, timer| Ok(timer.seconds()?.max(most)))
    }

    /// Adds a sample. The lone Valkey is the reference for every mode.
    pub(super) fn add(&self, turn: &mut Turn<'_>, metric: &str, unit: Unit, value: f64) {
        for mode in Mode::ALL {
            if mode == self.mode || !self.server.is_trefoil() {
                turn.add_in_mode(mode, metric, unit, value);
            }
        }
    }
}

/// Selects the node to which clients connect.
pub(super) type Entry = fn(&Deployment) -> &Running;

/// The right to send load. The next deployment starts when it is dropped.
pub(super) struct Permit {
    _release: mpsc::Sender<()>,
}

/// All deployments of a round.
pub(super) struct Deployments(Vec<Deployment>);

impl Deployments {
    /// The clusters come first, so that they become idle while the lone servers are measured.
    pub(super) fn start(round: &mut Round<'_>) -> Deployments {
        let mut all = Vec::new();
        for mode in Mode::ALL.into_iter().rev() {
            let servers: &[Server] = match mode {
                Mode::Lone => TREFOIL_AND_VALKEY,
                Mode::Regions | Mode::Leaderless => &[Server::Trefoil, Server::Baseline],
            };
            all.extend(round.each(servers, &format!("starting {mode}"), |turn| {
                let nodes = start_in_mode(turn.plan, turn.server, mode)?;
                Ok(Deployment { server: turn.server, mode, nodes })
            }));
        }
        Deployments(all)
    }

    /// Runs `measure` on one deployment after another, and passes each result to `record`. What
    /// `measure` does after dropping its permit overlaps with the next deployments: most of a
    /// sample's time is the wait for CRDT metadata to be dropped.
    pub(super) fn each<T: Send>(
        &self,
        round: &mut Round<'_>,
        workload: &str,
        measure: impl Fn(&Deployment, Permit) -> Result<T> + Sync,
        record: impl Fn(&Deployment, &mut Turn<'_>, T),
    ) {
        let measure = &measure;
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for deployment in &self.0 {
                let (_release, released) = mpsc::channel();
                threads.push(scope.spawn(move || measure(deployment, Permit { _release })));
                released.recv().expect_err("a permit sends nothing");
            }
            for (deployment, thread) in self.0.iter().zip(threads) {
                let result = thread.join().expect("a measurement does not panic");
                round.turn(deployment.server, workload, |turn| {
                    record(deployment, turn, result.map_err(|it| it.context(deployment.mode))?);
                    Ok(())
                });
            }
        });
    }

    /// Runs `load` on all deployments at once, and waits until they are idle.
    pub(super) fn prepare(
        &self,
        round: &mut Round<'_>,
        load: impl Fn(&Deployment) -> Result<()> + Sync,
    ) {
        let measure = |deployment: &Deployment, permit| {
            drop(permit);
            load(deployment)?;
            deployment.await_idle()
        };
        self.each(round, "loading", measure, |_, _, ()| {});
    }

    /// Sends `traffic` through the first node, and records the CPU time per command.
    pub(super) fn measure_cpu(&self, round: &mut Round<'_>, workload: &str, traffic: &Traffic) {
        self.measure_cpu_at(round, workload, traffic, Deployment::first);
    }

    /// Like [`Deployments::measure_cpu`], through the node that `entry` selects.
    pub(super) fn measure_cpu_at(
        &self,
        round: &mut Round<'_>,
        workload: &str,
        traffic: &Traffic,
        entry: Entry,
    ) {
        let measure = |deployment: &Deployment, permit| {
            deployment.cpu_seconds(|| {
                let _permit = permit;
                traffic.send(entry(deployment).port)
            })
        };
        self.each(round, workload, measure, cpu_per_command(traffic));
    }
}

pub(super) const CPU_PER_COMMAND: &str = "CPU per command";

/// Returns a function that records the CPU seconds that `traffic` took.
pub(super) fn cpu_per_command(traffic: &Traffic) -> impl Fn(&Deployment, &mut Turn<'_>, f64) {
    let commands = traffic.commands() as f64;
    move |deployment, turn, seconds| {
        deployment.add(turn, CPU_PER_COMMAND, Unit::Microseconds, seconds * 1e6 / commands);
    }
}
