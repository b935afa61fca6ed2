//! Runs [`Bootstrap`] over a network: probes the seeds, and answers other nodes' probes.

use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::{FeatureLevel, NodeId, SortedSet};
use trefoil_cluster::bootstrap::{Bootstrap, Rank, Status, Waiting};
use trefoil_cluster::state::PeerAddress;
use trefoil_config::settings::Settings;

use super::network::{ControlNetwork, Received};
use crate::health::{Cause, Problem};

const PROBE_INTERVAL_MS: u64 = 100;
/// A node that is still waiting logs the reason after this time, and again when it changes.
const LOG_INTERVAL_MS: u64 = 3_000;

#[derive(Serialize, Deserialize)]
enum Message {
    Probe,
    Status(Status),
}

/// A node's part in forming a cluster. The default is that of a member, which only answers.
#[derive(Default)]
pub struct Discovery {
    bootstrap: Option<Bootstrap>,
    seeds: Vec<PeerAddress>,
    probe_at_ms: u64,
    log_at_ms: u64,
    logged: String,
    reason: String,
}

impl Discovery {
    /// The channel whose messages go to [`Discovery::on_message`].
    pub const CHANNEL: u8 = 255;

    /// For a node that belongs to no cluster.
    #[must_use]
    pub fn new(
        settings: &Settings,
        seeds: &[PeerAddress],
        own: NodeId,
        rank: Rank,
        now_ms: u64,
    ) -> Discovery {
        let expected = match settings.network.bootstrap_expect.load(Relaxed) {
            0 => seeds.len(),
            expected => expected as usize,
        };
        Discovery {
            bootstrap: Some(Bootstrap::new(own, rank, expected)),
            seeds: seeds.to_vec(),
            log_at_ms: now_ms + LOG_INTERVAL_MS,
            ..Discovery::default()
        }
    }

    /// The nodes at the seed addresses. Empty if a seed is unreachable.
    pub fn seed_nodes(&self, network: &impl ControlNetwork) -> SortedSet<NodeId> {
        survey(&self.seeds, network).unwrap_or_default()
    }

    /// The feature level of a cluster that the node `own` founds now: the newest that all its
    /// initial `nodes` support. A node whose link is down counts as old.
    pub fn founding_level(
        own: NodeId,
        nodes: &SortedSet<NodeId>,
        network: &impl ControlNetwork,
    ) -> FeatureLevel {
        let others = nodes.iter().copied().filter(|node| *node != own);
        others
            .map(|node| network.common_level(node))
            .min()
            .flatten()
            .unwrap_or(FeatureLevel::PREVIOUS)
    }

    /// Why no cluster has admitted this node yet.
    pub fn problem(&self, network: &impl ControlNetwork) -> Problem {
        let reason = match self.bootstrap.is_some() && !self.reason.is_empty() {
            true => &self.reason,
            false => "waiting to be admitted",
        };
        let unformed = || Cause::Unformed.because(format!("not in a cluster yet: {reason}"));
        network.refusal().map_or_else(unformed, |text| Cause::PeerRefused.because(text))
    }

    /// Ends bootstrap, because a cluster has admitted this node.
    pub fn on_joined(&mut self) {
        self.bootstrap = None;
    }

    /// Answers a probe, or records the answer to one.
    pub fn on_message(&mut self, network: &mut impl ControlNetwork, message: &Received) {
        match (postcard::from_bytes(&message.body), &mut self.bootstrap) {
            (Ok(Message::Probe), bootstrap) => {
                let status = bootstrap.as_ref().map_or(Status::Member, Bootstrap::status);
                let reply = encode(&Message::Status(status));
                network.deliver(Self::CHANNEL, Some(message.node), &message.address, &reply);
            }
            (Ok(Message::Status(status)), Some(bootstrap)) => {
                bootstrap.on_status(message.node, status);
            }
            _ => {}
        }
    }

    /// Probes the seeds when due. Returns true, once, if this node must found the cluster now.
    pub fn step(&mut self, now_ms: u64, network: &mut impl ControlNetwork) -> bool {
        let Some(bootstrap) = self.bootstrap.as_mut().filter(|_| self.probe_at_ms <= now_ms) else {
            return false;
        };
        let Err(waiting) = decide(bootstrap, &self.seeds, network) else {
            self.bootstrap = None;
            return true;
        };
        self.probe(now_ms, network);
        self.reason = waiting.to_string();
        if self.log_at_ms <= now_ms && self.logged != self.reason {
            tracing::warn!("still trying to join the cluster: {}", self.reason);
            (self.logged, self.log_at_ms) = (self.reason.clone(), now_ms + LOG_INTERVAL_MS);
        }
        false
    }

    /// Like [`Discovery::step`], but only returns the decision when one is due. The node goes on
    /// answering as a new one, so it can prepare its data before it founds the cluster.
    pub fn poll(
        &mut self,
        now_ms: u64,
        network: &mut impl ControlNetwork,
    ) -> Option<Result<(), Waiting>> {
        let bootstrap = self.bootstrap.as_mut().filter(|_| self.probe_at_ms <= now_ms)?;
        let decision = decide(bootstrap, &self.seeds, network);
        self.probe(now_ms, network);
        Some(decision)
    }

    fn probe(&mut self, now_ms: u64, network: &mut impl ControlNetwork) {
        self.probe_at_ms = now_ms + PROBE_INTERVAL_MS;
        for seed in &self.seeds {
            network.send(Self::CHANNEL, None, seed, &encode(&Message::Probe));
        }
    }
}

/// [`Bootstrap::decide`], with the cause of a seed's silence if the network knows it.
fn decide(
    bootstrap: &mut Bootstrap,
    seeds: &[PeerAddress],
    network: &impl ControlNetwork,
) -> Result<(), Waiting> {
    bootstrap.decide(survey(seeds, network)).map_err(|waiting| {
        let foreign = seeds.iter().find(|seed| network.lacks_member_table(seed));
        foreign.map_or(waiting, |seed| Waiting::OtherMode(seed.to_string()))
    })
}

/// The nodes at the seed addresses, possibly including this one, or a seed that is unreachable.
fn survey(
    seeds: &[PeerAddress],
    network: &impl ControlNetwork,
) -> Result<SortedSet<NodeId>, String> {
    let mut nodes = SortedSet::new();
    for seed in seeds {
        nodes.extend(network.nodes_at(seed).ok_or_else(|| seed.to_string())?);
    }
    Ok(nodes)
}

fn encode(message: &Message) -> Vec<u8> {
    postcard::to_vec(message).expect("a bootstrap message is plain data")
}
