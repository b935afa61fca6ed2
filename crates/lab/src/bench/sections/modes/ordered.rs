//! The cost of an ordered command inside and outside its home, beside that of a blind write.

use super::applications::{Step, pipelined};
use super::deployment::{Deployment, Deployments, Entry};
use super::value;
use crate::bench::figures::Unit;
use crate::bench::load::{self, Load};
use crate::bench::round::Round;

const INCR: Step = |_, key| format!("INCR counter:key:{key:012}");
const SET: Step = |step, key| format!("SET key:{key:012} {}", value(step, 64));

/// A label, the node to use, and one command both as a step and by its name in `trefoil bench`.
const WORKLOADS: [(&str, Entry, Step, &str); 3] = [
    ("INCR, first node", Deployment::first, INCR, "incr"),
    ("INCR, second node", Deployment::second, INCR, "incr"),
    ("SET, second node", Deployment::second, SET, "set"),
];

pub(in crate::bench::sections) fn ordered(round: &mut Round<'_>) {
    let scale = &round.plan.scale;
    let (commands, keys) = (scale.few_keys, scale.few_keys / 10);
    let deployments = Deployments::start(round);
    let data = [INCR, SET].map(|step| pipelined(keys, keys, step));
    deployments.prepare(round, |deployment| {
        data.iter().try_for_each(|traffic| traffic.send(deployment.port()))
    });
    for (workload, entry, step, command) in WORKLOADS {
        deployments.measure_cpu_at(round, workload, &pipelined(commands, keys, step), entry);

        let load = Load { command, connections: 1, ..Load::sets(1, keys, scale.seconds / 3.0) };
        let latency = |deployment: &Deployment, permit| {
            let generator = load::start(entry(deployment), &load)?;
            let (_, [median_us]) = generator.measured_with_latencies(["p50"])?;
            drop(permit);
            deployment.await_idle().map(|()| median_us)
        };
        deployments.each(round, workload, latency, |deployment, turn, median_us| {
            deployment.add(turn, "Median latency", Unit::Microseconds, median_us);
        });
    }
}
