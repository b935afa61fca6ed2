//! CPU time of single commands on large values, and the pause that RENAME causes for others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::deployment::{Deployment, Deployments};
use super::traffic::Traffic;
use super::{scatter, value, with_elements};
use crate::bench::connection;
use crate::bench::figures::{Unit, thousands};
use crate::bench::round::Round;
use crate::bench::sections::keys_label;
use crate::resp::{Connection, Reply};
use crate::wait::{rest, wait_until};

/// A label, a step of one or two commands, and how many simple commands it is counted as.
const REPEATED: [(&str, &str, u64); 7] = [
    ("GET of 256 kB", "GET page", 100),
    ("BITCOUNT of 1 MB", "BITCOUNT bitmap", 100),
    // Valkey does not log a SETBIT that changes nothing.
    ("SETBIT on 1 MB", "SETBIT bitmap 4000000 1\nSETBIT bitmap 4000000 0", 5),
    ("APPEND to 1 MB", "APPEND bitmap 12345678", 3),
    ("SINTER of two sets of 400 integers", "SINTER {set}:19 {set}:23", 100),
    (
        "PFCOUNT of 7 dense keys",
        "PFCOUNT {day}:0 {day}:1 {day}:2 {day}:3 {day}:4 {day}:5 {day}:6",
        100,
    ),
    ("ZUNIONSTORE of two sets of 1,000", "ZUNIONSTORE {rank}:all 2 {rank}:0 {rank}:500", 500),
];

/// The small keys that SCAN examines.
const SCANNED_KEYS: u64 = 10_000;

/// The elements in each command that builds a large value.
const CHUNK: u64 = 500;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between the requests of a client that watches for stalls.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);

pub(in crate::bench::sections) fn commands(round: &mut Round<'_>) {
    let work = round.plan.scale.few_keys;
    let fields = 2 * work;
    let deployments = Deployments::start(round);
    let data = data_set(fields);
    deployments.prepare(round, |deployment| data.send(deployment.port()));
    for (workload, command, weight) in REPEATED {
        let traffic = Traffic::new(1, 16, (0..work / weight).map(|_| command.to_owned()));
        deployments.measure_cpu(round, workload, &traffic);
    }

    let scans = work / 1_000;
    let scan_all = |deployment: &Deployment, _permit| {
        let mut connection = deployment.first().connect()?;
        deployment.cpu_seconds(|| (0..scans).try_for_each(|_| scan(&mut connection)))
    };
    let workload = format!("SCAN with MATCH, {}", keys_label(SCANNED_KEYS));
    deployments.each(round, &workload, scan_all, |deployment, turn, seconds| {
        deployment.add(turn, "CPU per pass", Unit::Microseconds, seconds * 1e6 / scans as f64);
    });

    // The probes would add to the CPU time, so the key is renamed twice.
    let workload = format!("RENAME of {} fields", thousands(fields as i64));
    let cpu = |deployment: &Deployment, permit| {
        deployment.cpu_seconds(|| {
            let _permit = permit;
            rename(deployment, "hash", "renamed", fields).map(drop)
        })
    };
    deployments.each(round, &workload, cpu, |deployment, turn, seconds| {
        deployment.add(turn, "CPU", Unit::Milliseconds, seconds * 1e3);
    });
    let pause = |deployment: &Deployment, _permit| rename_pause(deployment, fields);
    deployments.each(round, &workload, pause, |deployment, turn, (pause, errors)| {
        let metric = "Longest wait of another client";
        deployment.add(turn, metric, Unit::Milliseconds, pause.as_secs_f64() * 1e3);
        deployment.add(turn, "Error replies", Unit::Count, errors.into());
    });
}

fn data_set(fields: u64) -> Traffic {
    let mut steps = vec![format!("SET bitmap {}", value(1, 1_000_000)), "SET probe 1".to_owned()];
    steps.push(format!("SET page {}", value(2, 256_000)));
    // Half of the members are in both sorted sets.
    for first in [0, 500] {
        let member = |at| format!("{} member:{}", scatter(at, 99_991), first + at);
        steps.push(with_elements(&format!("ZADD {{rank}}:{first}"), 1_000, member));
    }
    for factor in [19, 23] {
        let start = format!("SADD {{set}}:{factor}");
        steps.push(with_elements(&start, 400, |at| (at * factor).to_string()));
    }
    // 5,000 elements make a HyperLogLog dense.
    for chunk in 0..7 * 5_000 / CHUNK {
        let start = format!("PFADD {{day}}:{}", chunk % 7);
        steps.push(with_elements(&start, CHUNK, |at| format!("{chunk}:{at}")));
    }
    for chunk in 0..SCANNED_KEYS / CHUNK {
        steps.push(with_elements("MSET", CHUNK, |at| format!("item:{} 1", chunk * CHUNK + at)));
    }
    for chunk in 0..fields / CHUNK {
        let field = |at| format!("field:{chunk}:{at} {}", value(at, 16));
        steps.push(with_elements("HSET hash", CHUNK, field));
    }
    Traffic::new(1, 4, steps)
}

/// Follows the cursor to its end, because the keys that one call examines depend on the mode.
fn scan(connection: &mut connection::Connection) -> Result<()> {
    let mut cursor = "0".to_owned();
    loop {
        let reply = connection.call(&["SCAN", &cursor, "MATCH", "item:*999", "COUNT", "1000"])?;
        reply.lines().next().unwrap_or_default().clone_into(&mut cursor);
        if cursor == "0" {
            return Ok(());
        }
    }
}

/// Renames the hash, and waits until every node has it. Returns whether the reply was a timeout,
/// which a cluster sends if its replicas take too long.
fn rename(deployment: &Deployment, from: &str, to: &str, fields: u64) -> Result<bool> {
    let mut connection = Connection::open(deployment.port(), TIMEOUT)?;
    let has_timed_out = match connection.call(&["RENAME", from, to])? {
        Reply::Status(_) => false,
        Reply::Error(text) if text.starts_with("UNKNOWN") => true,
        other => bail!("the reply to RENAME was {other:?}"),
    };
    for node in &deployment.nodes {
        if node.port != deployment.port() {
            connection = Connection::open(node.port, TIMEOUT)?;
        }
        wait_until("every node has the renamed hash", TIMEOUT, || {
            Ok(connection.call(&["HLEN", to])?.number().filter(|found| *found == fields as i64))
        })?;
    }
    Ok(has_timed_out)
}

/// Renames the hash while a client on each node reads another key, until the nodes are idle.
/// Returns the longest time that such a read took, and the error replies to all these commands.
fn rename_pause(deployment: &Deployment, fields: u64) -> Result<(Duration, u32)> {
    let connections = deployment.nodes.iter().map(|node| Connection::open(node.port, TIMEOUT));
    let connections = connections.collect::<Result<Vec<_>, _>>()?;
    let is_over = &AtomicBool::new(false);
    let work = || {
        rest(10 * PROBE_INTERVAL)?;
        let has_timed_out = rename(deployment, "renamed", "hash", fields)?;
        deployment.await_idle().map(|()| u32::from(has_timed_out))
    };
    thread::scope(|scope| {
        let start = |connection| scope.spawn(move || probe(connection, is_over));
        let probes: Vec<_> = connections.into_iter().map(start).collect();
        let errors = work();
        is_over.store(true, Ordering::Relaxed);
        probes.into_iter().try_fold((Duration::ZERO, errors?), |(longest, errors), probe| {
            let (wait, more) = probe.join().expect("a probe does not panic")?;
            Ok((longest.max(wait), errors + more))
        })
    })
}

fn probe(mut connection: Connection, is_over: &AtomicBool) -> Result<(Duration, u32)> {
    let (mut longest, mut errors) = (Duration::ZERO, 0);
    loop {
        let started = Instant::now();
        errors += u32::from(matches!(connection.call(&["GET", "probe"])?, Reply::Error(_)));
        longest = longest.max(started.elapsed());
        if is_over.load(Ordering::Relaxed) {
            return Ok((longest, errors));
        }
        rest(PROBE_INTERVAL)?;
    }
}
