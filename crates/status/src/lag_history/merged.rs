//! Merges the histories of several nodes into one series for each node.

use serde::Serialize;
use trefoil_clock::{NodeId, SortedMap};

use super::series::{Amount, History, SAMPLE_MS, STEP_MS, STEPS, Source, Step};
use crate::cluster::Status;
use crate::load::{LoadColumns, LoadHistory};
use crate::text::short;

/// The most nodes in a merged history.
const NODES_MAX: usize = 1_024;

/// The answer of `/api/lag-history`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct LagHistory {
    /// The start of the first step.
    from_ms: u64,
    step_ms: u64,
    nodes: Vec<NodeHistory>,
    /// The names of the data nodes whose own records are not included.
    missing: Vec<String>,
    /// The load of the nodes that record it, in the same steps.
    load: Vec<LoadColumns>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct NodeHistory {
    node: String,
    name: String,
    display_name: String,
    lag_ms: Vec<Option<u32>>,
    lag_records: Vec<Option<u32>>,
}

/// What all nodes have recorded about one node in one step.
#[derive(Clone, Copy, Default, Debug)]
struct Evidence {
    direct: Step,
    inferred_ms: Amount,
    inferred_records: Amount,
}

impl Evidence {
    fn add(&mut self, source: Source, step: Step) {
        if source == Source::Direct {
            let Step { ms, records, samples } = &mut self.direct;
            (*ms, *records) = (step.ms.max(*ms), step.records.max(*records));
            *samples = step.samples.max(*samples);
            return;
        }
        // A node that is late for only some observers is not the cause: their links are.
        if step.ms.get().is_some()
            && (self.inferred_ms.get().is_none() || step.ms < self.inferred_ms)
        {
            self.inferred_ms = step.ms;
        }
        self.inferred_records = self.inferred_records.max(step.records);
    }

    /// The lag in time and in records. Inferred values count only where direct ones are missing,
    /// as while a node is paused or down.
    fn lag(&self, is_in_progress: bool) -> (Option<u32>, Option<u32>) {
        let is_complete = is_in_progress || u64::from(self.direct.samples) >= STEP_MS / SAMPLE_MS;
        let choose = |direct: Amount, inferred: Amount| {
            direct.get().filter(|_| is_complete).or(direct.max(inferred).get())
        };
        (
            choose(self.direct.ms, self.inferred_ms),
            choose(self.direct.records, self.inferred_records),
        )
    }
}

/// The histories that have been added so far, for the hour that ends at a given time.
#[derive(Debug)]
pub struct Merged {
    first: u64,
    nodes: SortedMap<NodeId, Vec<Evidence>>,
    recorders: Vec<String>,
    loads: Vec<(String, LoadHistory)>,
}

impl Merged {
    /// Starts with no history.
    #[must_use]
    pub fn new(now_ms: u64) -> Merged {
        let first = (now_ms / STEP_MS + 1).saturating_sub(STEPS as u64);
        Merged { first, nodes: SortedMap::new(), recorders: Vec::new(), loads: Vec::new() }
    }

    /// Adds the history that the node `recorder` has kept. The order does not matter.
    pub fn add(&mut self, recorder: NodeId, history: &History) {
        self.recorders.push(recorder.to_string());
        for ((node, source), series) in &history.series {
            if self.nodes.len() >= NODES_MAX && !self.nodes.contains_key(node) {
                continue;
            }
            let steps = self.nodes.entry(*node).or_insert_with(|| vec![Evidence::default(); STEPS]);
            for (number, step) in series.steps() {
                let at = number.checked_sub(self.first);
                if let Some(evidence) = at.and_then(|at| steps.get_mut(at as usize)) {
                    evidence.add(*source, step);
                }
            }
        }
    }

    /// Adds the load that a node has recorded.
    pub fn add_load(&mut self, node: NodeId, history: LoadHistory) {
        self.loads.push((node.to_string(), history));
    }

    /// The result, with the names that `status` has. A former member is called by its id.
    #[must_use]
    pub fn finish(self, status: &Status) -> LagHistory {
        let series = |(node, steps): (NodeId, Vec<Evidence>)| {
            let node = node.to_string();
            let lags = steps.iter().enumerate().map(|(at, it)| it.lag(at + 1 == STEPS));
            let (lag_ms, lag_records) = lags.unzip();
            let (name, display_name) = match status.nodes.iter().find(|it| it.node == node) {
                Some(member) => (member.name.clone(), member.display_name.clone()),
                None => (short(&node).into(), short(&node).into()),
            };
            NodeHistory { node, name, display_name, lag_ms, lag_records }
        };
        let missing = status.nodes.iter().filter(|it| it.has_data());
        let missing = missing.filter(|it| !self.recorders.contains(&it.node));
        let load = status.nodes.iter().filter_map(|node| {
            let (_, history) = self.loads.iter().find(|(id, _)| *id == node.node)?;
            Some(history.columns(&node.name, self.first))
        });
        LagHistory {
            load: load.collect(),
            from_ms: self.first * STEP_MS,
            step_ms: STEP_MS,
            missing: missing.map(|node| node.name.clone()).collect(),
            nodes: self.nodes.into_iter().map(series).collect(),
        }
    }
}
