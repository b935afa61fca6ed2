//! The CPU time that all processes of a replicated deployment spend on a request.
//!
//! Trefoil's leader waits for a follower, as it does by default. Valkey's replicas are
//! asynchronous, and twemproxy stands in front of its primary.

use anyhow::{Context, Result};

use super::topology::{Kind, Topology, await_followers};
use super::{PIPELINES, TREFOIL_AND_VALKEY};
use crate::bench::figures::Unit;
use crate::bench::load::{self, Load};
use crate::bench::process::CpuTimer;
use crate::bench::round::{Round, Turn};
use crate::bench::servers::{Launch, Running};

const TOPOLOGY: Topology = Topology { nodes: 3, kind: Kind::SemiSync };

pub(super) fn measure(round: &mut Round<'_>) {
    round.each(TREFOIL_AND_VALKEY, "leader and 2 followers", |turn| {
        let plan = turn.plan;
        let nodes = TOPOLOGY.start(plan, turn.server, 0, &[])?;
        load::preload_cluster(&nodes[0], plan.scale.few_keys)?;
        await_followers(&nodes)?;
        measure_cpu(turn, "SET on the leader", "set", &nodes, None)?;

        let cpus = plan.cores.both();
        let launch = Launch {
            cpus,
            generator_cpus: cpus,
            node: nodes.len(),
            ..Launch::new(plan, turn.server)
        };
        let proxy = launch.start_proxy(&nodes[0]).context("the proxy")?;
        measure_cpu(turn, "SET through the proxy", "set", &nodes, Some(&proxy))?;
        measure_cpu(turn, "GET through the proxy", "get", &nodes, Some(&proxy))?;
        // A cluster that has lost a node has less to do, and would look cheaper.
        TOPOLOGY.await_connected(&nodes).context("after the load")
    });
}

/// Sends `command` to the proxy, or without one to the leader, at each depth of pipeline.
fn measure_cpu(
    turn: &mut Turn<'_>,
    workload: &str,
    command: &'static str,
    nodes: &[Running],
    proxy: Option<&Running>,
) -> Result<()> {
    let (scale, entry) = (&turn.plan.scale, proxy.unwrap_or(&nodes[0]));
    for pipeline in PIPELINES {
        let load = Load { command, ..Load::sets(pipeline, scale.few_keys, scale.seconds) };
        let load = load::warm_up(entry, &load)?;
        await_followers(nodes)?;
        let timers = nodes.iter().chain(proxy).map(|process| CpuTimer::start(process.pid()));
        let timers = timers.collect::<Result<Vec<_>>>()?;
        let requests = load::run(entry, &load)?.requests;
        // A follower that lags has not yet spent all its CPU time on these requests.
        await_followers(nodes)?;
        let seconds = timers.iter().map(CpuTimer::seconds).sum::<Result<f64>>()?;
        let metric = format!("CPU per request, pipeline {pipeline}");
        turn.add_for(workload, &metric, Unit::Microseconds, seconds * 1e6 / requests);
    }
    Ok(())
}
