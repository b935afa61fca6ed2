//! Keeps a node within the limits of its container or service, which can change while it runs.

mod cpu;
mod memory;
mod pressure;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Result;
use trefoil_config::settings::Settings;
use trefoil_node::node::{Allocator as _, Node};
use trefoil_platform::cgroup::Cgroup;
use trefoil_replica::health::{Cause, Problem};

use crate::allocator::Jemalloc;
use crate::clock::uptime_ms;
use crate::spawn::spawn;
use cpu::ThrottleWatch;
use memory::{Budget, Derived, Source, Usage};
use pressure::{Pressure, Sample};

const INTERVAL: Duration = Duration::from_secs(1);
/// Under a memory limit, resident memory is measured this often in an interval.
const MEASUREMENTS: u32 = 20;
/// The alert stays for this many intervals, because eviction keeps the process at the watermark.
const ALERT_INTERVALS: u32 = 5;

/// Stores the memory limit in the settings, for the join and the recovery that precede [`watch`].
pub(crate) fn read(settings: &Settings) {
    if !settings.limits.ignores_cgroup() {
        store_limit(&Cgroup::current(), settings);
    }
}

/// The CPU limit in cores, if there is one.
pub(crate) fn cpu_quota(settings: &Settings) -> Option<f64> {
    if settings.limits.ignores_cgroup() { None } else { Cgroup::current().cpu_quota() }
}

/// Applies the limits now, and then once a second until the process ends.
pub(crate) fn watch(node: &Arc<Node>) -> Result<()> {
    if node.replica.settings.limits.ignores_cgroup() {
        return Ok(());
    }
    let mut watch = Watch { cgroup: Cgroup::current(), ..Watch::default() };
    watch.sample(node);
    let node = Arc::clone(node);
    let run = move || {
        loop {
            let is_limited = node.replica.settings.limits.ceiling.load(Relaxed) > 0;
            let measurements = if is_limited { MEASUREMENTS } else { 1 };
            for _ in 0..measurements {
                std::thread::sleep(INTERVAL / measurements);
                watch.relieve_pressure(&node);
            }
            watch.sample(&node);
        }
    };
    spawn::<()>("limits".into(), run).map(drop)
}

/// Returns the limit and the ceiling, if there is a limit.
fn store_limit(cgroup: &Cgroup, settings: &Settings) -> Option<(u64, u64)> {
    let machine_bytes = trefoil_platform::machine_bytes();
    let limit = cgroup.memory_limit(machine_bytes);
    let ceiling = limit.map(|_| memory::ceiling(cgroup.hard_memory_limit(machine_bytes)));
    settings.limits.memory.store(limit.unwrap_or(0), Relaxed);
    settings.limits.ceiling.store(ceiling.unwrap_or(0), Relaxed);
    limit.zip(ceiling)
}

#[derive(Default)]
struct Watch {
    cgroup: Cgroup,
    derived: Option<Derived>,
    pressure: Pressure,
    /// The intervals for which memory pressure is still reported.
    alert_intervals: u32,
    throttling: ThrottleWatch,
    problems: Vec<Problem>,
}

impl Watch {
    fn sample(&mut self, node: &Node) {
        let misfit = self.check_memory(node);
        let settings = &node.replica.settings;
        node.replica.keyspace.set_data_limit(settings.maxmemory.load(Relaxed), settings.evicts());
        self.relieve_pressure(node);
        let problems = [misfit, self.check_pressure(node), self.check_cpu(node)];
        let problems = Vec::from_iter(problems.into_iter().flatten());
        for problem in problems.iter().filter(|it| !self.problems.contains(it)) {
            tracing::warn!("{problem}: {}", problem.cause.advice());
        }
        node.replica.vitals.set_limit_problems(problems.clone());
        self.problems = problems;
    }

    /// Publishes how much the node may still allocate. Near the limit, it first frees what it can.
    fn relieve_pressure(&mut self, node: &Node) {
        let (settings, keyspace) = (&node.replica.settings, &node.replica.keyspace);
        let ceiling = settings.limits.ceiling.load(Relaxed);
        if ceiling == 0 {
            settings.limits.is_exhausted.store(false, Relaxed);
            keyspace.set_headroom(u64::MAX);
            return settings.limits.data_cap.store(0, Relaxed);
        }
        let measure = || Sample {
            resident: trefoil_platform::anonymous_bytes(),
            ceiling,
            used: keyspace.used_memory() + keyspace.caches().memory(),
            evicts_at: settings.evicts().then(|| settings.maxmemory.load(Relaxed)),
        };
        let mut sample = measure();
        if sample.is_tight() {
            keyspace.caches().shed(u64::MAX);
            Jemalloc.purge();
            sample = measure();
        }
        settings.limits.is_exhausted.store(sample.is_tight(), Relaxed);
        if node.topology().is_proxy() {
            return;
        }
        node.replica.vitals.resident_bytes.store(sample.resident, Relaxed);
        let cap = self.pressure.cap(sample, uptime_ms());
        keyspace.set_headroom(sample.headroom());
        settings.limits.data_cap.store(cap, Relaxed);
        if sample.is_tight() || cap.saturating_sub(sample.used) < ceiling / 100 {
            self.alert_intervals = ALERT_INTERVALS;
        }
    }

    fn check_pressure(&mut self, node: &Node) -> Option<Problem> {
        self.alert_intervals = self.alert_intervals.checked_sub(1)?;
        let ceiling_mb = node.replica.settings.limits.ceiling.load(Relaxed) >> 20;
        (ceiling_mb > 0).then(|| {
            Cause::MemoryPressure.because(format!(
                "resident memory is near the {ceiling_mb}mb that the process may use, so the node \
                 evicts keys or refuses writes early"
            ))
        })
    }

    fn check_memory(&mut self, node: &Node) -> Option<Problem> {
        let settings = &node.replica.settings;
        let Some((limit, ceiling)) = store_limit(&self.cgroup, settings) else {
            if self.derived.take().is_some() && settings.derive_maxmemory(0) {
                tracing::info!("the memory limit is gone, so maxmemory is 0");
            }
            return None;
        };
        let budget = Budget { limit, ceiling, is_merging: node.topology().merges() };
        let resident = trefoil_platform::resident_bytes();
        if node.topology().is_proxy() {
            return None;
        }
        let text = match settings.is_given("maxmemory") {
            true => misfit(budget, settings.maxmemory.load(Relaxed)),
            false => self.derive(node, budget, resident),
        };
        text.map(|text| Cause::MemoryLimit.because(text))
    }

    /// Sets `maxmemory`. Returns a description if the operator has to act.
    fn derive(&mut self, node: &Node, budget: Budget, resident: u64) -> Option<String> {
        let (settings, keyspace) = (&node.replica.settings, &node.replica.keyspace);
        let (limit_mb, safe_mb) = (budget.limit >> 20, budget.safe() >> 20);
        let is_changed =
            self.derived.take_if(|it| it.budget != budget).is_some() || self.derived.is_none();
        let is_upgraded = settings.limits.is_upgraded.load(Relaxed);
        let derived = self.derived.get_or_insert_with(|| Derived::new(budget, is_upgraded));
        let source = if node.replica.follows_redis() {
            Source::Load
        } else if node.replica.replication.is_leading() && !budget.is_merging {
            Source::Clients
        } else {
            Source::Peers
        };
        let (data, used) = (keyspace.memory(), keyspace.used_memory());
        let bytes = derived.update(Usage { data, used, resident, source });
        if settings.derive_maxmemory(bytes) && is_changed {
            let growth = match derived.is_stretched() {
                true => ", and rises while the process has room, because the data predates it",
                false => "",
            };
            tracing::info!(
                "the memory limit is {limit_mb}mb, so maxmemory is {}mb{growth}",
                bytes >> 20
            );
        }
        if derived.is_stretched() && data > budget.safe() {
            Some(format!(
                "the data exceeds the {safe_mb}mb that are safe under the memory limit of \
                 {limit_mb}mb, so the process may be killed"
            ))
        } else {
            settings.withholds_eviction().then(|| {
                format!(
                    "maxmemory-policy evicts nothing until you set maxmemory; {safe_mb}mb fits the \
                     memory limit of {limit_mb}mb"
                )
            })
        }
    }

    fn check_cpu(&mut self, node: &Node) -> Option<Problem> {
        let is_heavy = self.throttling.sample(uptime_ms(), self.cgroup.throttling());
        let is_managed =
            node.replica.control_plane.view().is_some_and(|view| view.state.is_managed());
        (is_heavy && (is_managed || node.topology().merges())).then(|| {
            Cause::CpuThrottled
                .because("the CPU limit pauses the process so much that leases can expire")
        })
    }
}

/// Describes a configured `maxmemory` that is too large.
fn misfit(budget: Budget, maxmemory: u64) -> Option<String> {
    let [set, limit, safe] = [maxmemory, budget.limit, budget.safe()].map(|bytes| bytes >> 20);
    (!budget.fits(maxmemory)).then(|| {
        format!(
            "maxmemory is {set}mb, but the memory limit of {limit}mb allows only maxmemory {safe}mb"
        )
    })
}
