//! CPU time of the command sequences that applications send.

use anyhow::{Result, ensure};

use super::deployment::{CPU_PER_COMMAND, Deployment, Deployments, cpu_per_command};
use super::traffic::Traffic;
use super::{outliers, scatter, value, with_elements};
use crate::bench::round::Round;
use crate::bench::sections::types::SCRIPT;

pub(super) const CONNECTIONS: usize = 16;
pub(super) const PIPELINE: usize = 16;

/// The number of leaderboards and of queues.
pub(super) const GROUPS: u64 = 16;

/// The jobs that wait in each queue.
const BACKLOG: u64 = 100;

/// A Lua script, and the SHA-1 by which commands call it.
pub(super) struct Script {
    pub(super) sha: &'static str,
    pub(super) text: &'static str,
}

impl Script {
    /// Loads it on every node.
    pub(super) fn load(&self, deployment: &Deployment) -> Result<()> {
        for node in &deployment.nodes {
            let sha = node.connect()?.call(&["SCRIPT", "LOAD", self.text])?;
            ensure!(sha == self.sha, "a script has changed: replace {} with {sha}", self.sha);
        }
        Ok(())
    }
}

pub(super) const RATE_LIMITER: Script =
    Script { sha: "3b54bea17d47b904d487be139d565d3349336a91", text: SCRIPT };

/// Returns the commands of a step, given the step's number and a user.
pub(super) type Step = fn(u64, u64) -> String;

/// The workloads whose median is reported.
pub(super) const COMMON: [(&str, Step); 6] = [
    ("sessions", |step, user| {
        let (key, data) = (format!("session:{user}"), value(step, 200));
        format!("GET {key}\nSET {key} {data} EX 1800\nGET {key}\nEXPIRE {key} 3600")
    }),
    ("hashes", |step, user| {
        let (key, data) = (format!("user:{user}"), value(step, 16));
        format!("HSET {key} f3 {data}\nHINCRBY {key} visits 1\nHGET {key} f5\nHMGET {key} f0 f9")
    }),
    ("leaderboards", |step, user| {
        let (key, player) = (format!("board:{}", user % GROUPS), format!("player:{user}"));
        format!(
            "ZADD {key} {} {player}\nZINCRBY {key} 25 {player}\nZREVRANK {key} {player}\n\
             ZREVRANGE {key} 0 2",
            scatter(step, 99_991)
        )
    }),
    ("queues", |step, user| {
        let key = format!("queue:{}", user % GROUPS);
        format!("LPUSH {key} {}\nRPOP {key}", value(step, 100))
    }),
    ("streams", |step, _| {
        let (key, id) = (format!("stream:{}", connection_of(step, 3)), step + 1);
        format!(
            "XADD {key} MAXLEN ~ 1000 {id}-0 event {}\n\
             XREADGROUP GROUP workers worker COUNT 1 STREAMS {key} >\nXACK {key} workers {id}-0",
            value(step, 100)
        )
    }),
    ("scripts", |_, user| format!("EVALSHA {} 1 limit:{user} 3600", RATE_LIMITER.sha)),
];

fn reliable_queue(step: u64, _user: u64) -> String {
    let tag = connection_of(step, 3);
    let (waiting, active) = (format!("{{{tag}}}:waiting"), format!("{{{tag}}}:active"));
    let job = value(step, 100);
    format!("LPUSH {waiting} {job}\nLMOVE {waiting} {active} RIGHT LEFT\nLREM {active} 1 {job}")
}

fn pipelined_watch(step: u64, _user: u64) -> String {
    let key = format!("{{account}}:{}", connection_of(step, 6));
    format!("WATCH {key}\nGET {key}\nMULTI\nSET {key} {step}\nINCR {key}:version\nEXEC")
}

/// The connection that sends a step of so many commands. Steps on its own keys stay in order.
fn connection_of(step: u64, commands: usize) -> usize {
    step as usize / (PIPELINE / commands) % CONNECTIONS
}

pub(in crate::bench::sections) fn applications(round: &mut Round<'_>) {
    let commands = round.plan.scale.workload_commands();
    let users = commands / 10;
    let traffic = |step: Step| pipelined(commands, users, step);
    let deployments = Deployments::start(round);
    let data = data_set(users);
    deployments.prepare(round, |deployment| {
        RATE_LIMITER.load(deployment)?;
        data.send(deployment.port())
    });
    for (workload, step) in COMMON {
        deployments.measure_cpu(round, workload, &traffic(step));
    }
    round.add_median(CPU_PER_COMMAND, &COMMON.map(|(workload, _)| workload));
    deployments.measure_cpu(round, "reliable queue", &traffic(reliable_queue));
    measure_worse_entry(round, &deployments, "WATCH and MULTI", &check_and_set(commands / 10));
    measure_worse_entry(round, &deployments, "pipelined WATCH", &traffic(pipelined_watch));
    measure_worse_entry(round, &deployments, "hot key", &traffic(|_, _| "INCR hot".to_owned()));
    outliers::measure(round, &deployments);
}

/// About so many `commands`, from steps that each get their number and one of the `users`.
pub(super) fn pipelined(commands: u64, users: u64, step: impl Fn(u64, u64) -> String) -> Traffic {
    let length = step(0, 0).lines().count();
    let steps = (0..commands / length as u64).map(|at| step(at, scatter(at, users)));
    Traffic::new(CONNECTIONS, PIPELINE / length, steps)
}

pub(super) fn data_set(users: u64) -> Traffic {
    let of_user = |user| {
        let field = |at| format!("f{at} {}", value(user + at, 16));
        format!(
            "SET session:{user} {} EX 3600\n{}\nZADD board:{} {} player:{user}",
            value(user, 200),
            with_elements(&format!("HSET user:{user}"), 10, field),
            user % GROUPS,
            scatter(user, 99_991)
        )
    };
    let queue = |at| with_elements(&format!("LPUSH queue:{at}"), BACKLOG, |job| value(job, 100));
    let of_connection =
        |at| format!("XGROUP CREATE stream:{at} workers 0 MKSTREAM\nSET {{account}}:{at} 0");
    let steps = (0..users).map(of_user).chain((0..GROUPS).map(queue));
    Traffic::new(CONNECTIONS, PIPELINE, steps.chain((0..CONNECTIONS).map(of_connection)))
}

/// So many uncontended transactions, each in two round trips.
fn check_and_set(count: u64) -> Traffic {
    let round_trip = |at: usize| {
        let key = format!("{{account}}:{}", at % CONNECTIONS);
        match at / CONNECTIONS % 2 {
            0 => format!("WATCH {key}\nGET {key}"),
            _ => format!("MULTI\nSET {key} {at}\nEXEC"),
        }
    };
    let round_trips = 2 * (count as usize).next_multiple_of(CONNECTIONS);
    Traffic::new(CONNECTIONS, 1, (0..round_trips).map(round_trip))
}

/// Records the more expensive of two entry nodes. The keys of `traffic` must share a hash slot, so
/// that at least one of the two is not their primary or home.
fn measure_worse_entry(
    round: &mut Round<'_>,
    deployments: &Deployments,
    workload: &str,
    traffic: &Traffic,
) {
    let measure = |deployment: &Deployment, permit| {
        let mut most = 0.0;
        if let [_, second, ..] = deployment.nodes.as_slice() {
            most = deployment.cpu_seconds(|| traffic.send(second.port))?;
        }
        let seconds = deployment.cpu_seconds(|| {
            let _permit = permit;
            traffic.send(deployment.port())
        })?;
        Ok(seconds.max(most))
    };
    deployments.each(round, workload, measure, cpu_per_command(traffic));
}
