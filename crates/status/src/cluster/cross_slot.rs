//! The calls that a partitioned cluster may refuse, from all nodes. They are information for an
//! operator who wants to grow the cluster, and never affect its health.

use serde::Serialize;
use trefoil_clock::SortedMap;

use super::Status;
use crate::answer::Answer;
use crate::report::CrossSlotSample;
use crate::text::span;

/// The most commands that are listed.
const SAMPLES_MAX: usize = 5;

/// The calls that have run with keys in different slots, since each node started.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct CrossSlot {
    calls: u64,
    /// The time since the last call.
    age_ms: u64,
    /// The cluster has several shards, or more nodes than `n`.
    partitioned: bool,
    /// The most recent command first.
    samples: Vec<CrossSlotSample>,
    text: String,
    advice: String,
}

impl CrossSlot {
    /// `None` if no node has counted a call.
    pub(super) fn of(status: &Status, answers: &[&Answer]) -> Option<CrossSlot> {
        let mut merged = SortedMap::<&str, CrossSlotSample>::new();
        for row in answers.iter().flat_map(|answer| &answer.report.cross_slot) {
            let all = merged.entry(&row.command).or_default();
            let calls = all.calls.saturating_add(row.calls);
            if all.calls == 0 || row.age_ms < all.age_ms {
                all.clone_from(row);
            }
            all.calls = calls;
        }
        let mut samples = Vec::from_iter(merged.into_values());
        samples.sort_by_key(|sample| sample.age_ms);
        let age_ms = samples.first()?.age_ms;
        let calls = samples.iter().map(|sample| sample.calls).fold(0, u64::saturating_add);
        samples.truncate(SAMPLES_MAX);

        let is_leaderless = status.mode == "leaderless";
        let partitioned = status.sharding.is_some() || status.exceeds_n(status.group_count());
        let outlook = match (is_leaderless, partitioned) {
            (true, false) => "with more nodes than n, such calls could fail with CROSSSLOT",
            (true, true) => {
                "the cluster has more nodes than n, so such calls can fail with CROSSSLOT"
            }
            (false, false) => "with a second shard, such calls would fail",
            (false, true) => "the cluster is sharded, so such calls fail, or will once slots move",
        };
        let (count, age) = (call_count(calls), span(age_ms));
        let text = format!("{count} had keys in different slots, the last {age} ago; {outlook}");
        let other = match is_leaderless {
            true => ", or store every key on every node (n all, or at most n nodes)",
            false => "",
        };
        let advice =
            format!("give their keys a common {{tag}}{other}; see docs/applications.md#hash-tags");
        Some(CrossSlot { calls, age_ms, partitioned, samples, text, advice })
    }

    /// The finding, one line for each sample, and the remedy.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let sample = |CrossSlotSample { command, calls, age_ms, keys }: &CrossSlotSample| {
            let keys: String = keys.iter().map(|key| format!(" {key:?}")).collect();
            let (command, calls, age) = (command.to_uppercase(), call_count(*calls), span(*age_ms));
            format!("  {command}{keys}: {calls}, the last {age} ago")
        };
        let samples = self.samples.iter().map(sample);
        [self.text.clone()].into_iter().chain(samples).chain([self.advice.clone()]).collect()
    }
}

impl Status {
    /// Whether this many leaderless nodes would each store only a part of the keys.
    #[must_use]
    pub fn exceeds_n(&self, nodes: u64) -> bool {
        // While a small cluster grows towards `n`, the placement has a lower number.
        let n = self.membership.as_ref().and_then(|table| table.n);
        n.or(self.placement.as_ref().map(|placement| placement.n)).is_some_and(|n| nodes > n)
    }

    /// The number of shards, regions or leaderless nodes.
    #[must_use]
    pub fn group_count(&self) -> u64 {
        self.groups.len() as u64
    }
}

fn call_count(calls: u64) -> String {
    if calls == 1 { "1 call".into() } else { format!("{calls} calls") }
}
