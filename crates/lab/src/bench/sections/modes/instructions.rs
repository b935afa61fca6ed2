//! Instructions per command in each mode, which depend little on the machine's load.
//!
//! Every node runs under callgrind, because the busiest one need not be the one that the clients
//! use: a leaderless node forwards scripts and pops to their primary.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::applications::{COMMON, CONNECTIONS, PIPELINE, RATE_LIMITER, Step, data_set, pipelined};
use super::deployment::Deployment;
use super::traffic::{LockStep, Traffic};
use super::value;
use crate::bench::callgrind::{self, Counter};
use crate::bench::connection::Connection;
use crate::bench::figures::{Mode, Unit, median};
use crate::bench::round::{Round, Turn};
use crate::bench::sections::topology::start_wrapped;
use crate::bench::servers::{Running, Server};
use crate::wait::rest;

const INSTRUCTIONS: &str = "Instructions per command";
const MULTIPLE: &str = "Multiple of a lone node";

const SET: (&str, Step) = ("SET", |step, user| format!("SET key:{user} {}", value(step, 64)));

/// Commands that prepare a node. They switch off compression and some periodic work, and
/// lengthen the timeouts, because a node is very slow under callgrind.
const SETUP: [&[&str]; 6] = [
    &["CONFIG", "SET", "repl-compression", "no"],
    &["CONFIG", "SET", "activedefrag", "no"],
    &["DEBUG", "SET-ACTIVE-EXPIRE", "0"],
    &["CONFIG", "SET", "repl-timeout", "60"],
    &["CONFIG", "SET", "ack-timeout", "60000"],
    &["CONFIG", "SET", "forward-timeout", "60000"],
];

/// The lock steps of each workload that are not counted. They fill buffers and compile scripts.
const WARMUP_STEPS: usize = 2;

/// A cluster is seldom asked whether it is idle, because each INFO is counted.
const POLL_INTERVAL: Duration = Duration::from_millis(1_200);
const POLLS_MAX: u32 = 100;
const CALIBRATION_POLLS: u32 = 5;

pub(in crate::bench::sections) fn instructions(round: &mut Round<'_>) {
    let scale = &round.plan.scale;
    let commands = scale.counted_commands();
    let users = scale.workload_commands() / 10;
    let data = data_set(users);
    // Each user is visited as often as in the applications section.
    let visited = users.min(commands / 10);
    let sent = commands + (WARMUP_STEPS * CONNECTIONS * PIPELINE) as u64;
    let workloads = [SET].into_iter().chain(COMMON);
    let workloads: Vec<(&str, Traffic)> =
        workloads.map(|(name, step)| (name, pipelined(sent, visited, step))).collect();
    let names: Vec<&str> = workloads.iter().map(|(name, _)| *name).collect();
    round.each(&[Server::Trefoil, Server::Baseline], "counting instructions", |turn| {
        let mut lone = Vec::new();
        for mode in Mode::ALL {
            let counts = count_mode(turn, mode, &data, &workloads).context(mode)?;
            if mode == Mode::Lone {
                lone.clone_from(&counts);
            }
            record(turn, mode, &names, &counts, &lone);
        }
        Ok(())
    });
}

fn record(turn: &mut Turn<'_>, mode: Mode, workloads: &[&str], counts: &[f64], lone: &[f64]) {
    let multiples: Vec<f64> = counts.iter().zip(lone).map(|(count, lone)| count / lone).collect();
    for (at, workload) in workloads.iter().enumerate() {
        turn.add_for_mode(workload, mode, INSTRUCTIONS, Unit::Instructions, counts[at]);
        turn.add_for_mode(workload, mode, MULTIPLE, Unit::Multiple, multiples[at]);
    }
    let worst = multiples.iter().copied().reduce(f64::max);
    for (name, multiple) in [("median", median(&multiples)), ("worst", worst)] {
        let workload = format!("{name} of {}", workloads.len());
        let multiple = multiple.expect("there are workloads");
        turn.add_for_mode(&workload, mode, MULTIPLE, Unit::Multiple, multiple);
    }
}

/// Starts the nodes of a mode, and returns the busiest one's instructions per command for each
/// workload.
fn count_mode(
    turn: &Turn<'_>,
    mode: Mode,
    data: &Traffic,
    workloads: &[(&str, Traffic)],
) -> Result<Vec<f64>> {
    let nodes = start_wrapped(turn.plan, turn.server, mode, callgrind::WRAPPER)?;
    let deployment = Deployment { server: turn.server, mode, nodes };
    RATE_LIMITER.load(&deployment)?;
    let meters = deployment.nodes.iter().map(Meter::new);
    let mut meters = meters.collect::<Result<Vec<_>>>()?;
    data.send(deployment.port())?;
    deployment.await_idle()?;
    meters.iter().try_for_each(|meter| meter.counter.switch_on())?;
    let mut samples = Vec::new();
    for (name, traffic) in workloads {
        samples.push(count(&deployment, &mut meters, traffic).with_context(|| name.to_string())?);
    }
    // This comes last, because nodes fall behind their timers while callgrind instruments them.
    let overheads = overheads(&mut meters, 2 * turn.plan.scale.settling_time())?;
    let busiest = |sample: &Sample| {
        let nodes = sample.readings.iter().zip(&overheads);
        let most = nodes.map(|(reading, overhead)| reading.without(overhead)).fold(0.0, f64::max);
        most / sample.commands as f64
    };
    Ok(samples.iter().map(busiest).collect())
}

/// The commands of a workload, and a reading for each node.
struct Sample {
    commands: usize,
    readings: Vec<Reading>,
}

/// Sends the traffic through the first node while the second one writes once in each step. Counts
/// until all nodes have dropped the CRDT metadata.
fn count(deployment: &Deployment, meters: &mut [Meter<'_>], traffic: &Traffic) -> Result<Sample> {
    let mut clients = LockStep::connect(traffic, deployment.port())?;
    let mut second_writer = deployment.nodes.get(1).map(Running::connect).transpose()?;
    let mut send = |steps: usize, meters: &mut [Meter<'_>]| -> Result<usize> {
        let mut commands = 0;
        for _ in 0..steps {
            if let Some(connection) = &mut second_writer {
                connection.call(&["SET", "second-writer", "1"])?;
            }
            commands += clients.step()?;
        }
        if deployment.mode != Mode::Lone {
            await_no_metadata(meters)?;
        }
        Ok(commands)
    };
    send(WARMUP_STEPS, meters)?;
    meters.iter_mut().try_for_each(Meter::reset)?;
    let commands = send(traffic.lock_steps() - WARMUP_STEPS, meters)?;
    Ok(Sample { commands, readings: meters.iter_mut().map(Meter::read).collect::<Result<_>>()? })
}

/// The first node keeps the metadata of its writes until all others have merged them, so no node
/// that is asked after it can still receive any.
fn await_no_metadata(meters: &mut [Meter<'_>]) -> Result<()> {
    rest(POLL_INTERVAL)?;
    for meter in meters {
        while meter.has_metadata()? {
            ensure!(meter.polls < POLLS_MAX, "a node still has CRDT metadata");
            rest(POLL_INTERVAL)?;
        }
    }
    Ok(())
}

/// A node's instructions over some time.
struct Reading {
    instructions: f64,
    seconds: f64,
    /// The INFO commands that the node answered.
    polls: u32,
}

impl Reading {
    fn without(&self, overhead: &Overhead) -> f64 {
        let polling = overhead.per_poll * f64::from(self.polls);
        self.instructions - overhead.per_second * self.seconds - polling
    }
}

/// The instructions of a node that no workload causes. They grow with the elapsed time, which
/// callgrind and the machine's load inflate.
struct Overhead {
    per_second: f64,
    per_poll: f64,
}

/// Takes the readings of one node.
struct Meter<'a> {
    counter: Counter<'a>,
    connection: Connection,
    /// The time of the last reset.
    since: Instant,
    /// The INFO commands since the last reset.
    polls: u32,
}

impl<'a> Meter<'a> {
    /// Sends [`SETUP`] to the node.
    fn new(node: &'a Running) -> Result<Meter<'a>> {
        let mut connection = node.connect()?;
        for command in SETUP {
            connection.call(command)?;
        }
        Ok(Meter { counter: Counter::new(node), connection, since: Instant::now(), polls: 0 })
    }

    fn has_metadata(&mut self) -> Result<bool> {
        self.polls += 1;
        Ok(self.connection.info_number("replication", "region_unsettled_keys")? != 0.0)
    }

    fn reset(&mut self) -> Result<()> {
        self.counter.reset()?;
        self.since = Instant::now();
        self.polls = 0;
        Ok(())
    }

    fn read(&mut self) -> Result<Reading> {
        let seconds = self.since.elapsed().as_secs_f64();
        Ok(Reading { instructions: self.counter.read()?, seconds, polls: self.polls })
    }
}

/// Measures what each node executes while it is idle for `time`, and for an INFO.
fn overheads(meters: &mut [Meter<'_>], time: Duration) -> Result<Vec<Overhead>> {
    meters.iter_mut().try_for_each(Meter::reset)?;
    rest(time)?;
    let overhead = |meter: &mut Meter<'_>| {
        let idle = meter.read()?;
        let per_second = idle.instructions / idle.seconds;
        meter.reset()?;
        for _ in 0..CALIBRATION_POLLS {
            meter.connection.call(&["INFO", "replication"])?;
        }
        let polling = meter.read()?.without(&Overhead { per_second, per_poll: 0.0 });
        Ok(Overhead { per_second, per_poll: polling / f64::from(CALIBRATION_POLLS) })
    };
    meters.iter_mut().map(overhead).collect()
}
