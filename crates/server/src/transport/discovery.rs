//! Runs [`Bootstrap`] over a network: probes the seeds, and answers other nodes' probes.

use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;
use trefoil_cluster::bootstrap::{Bootstrap, Rank, Status};
use trefoil_config::settings::Settings;

use super::{Network, Received};
use crate::clock::uptime_ms;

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
pub(crate) struct Discovery {
    bootstrap: Option<Bootstrap>,
    probe_at_ms: u64,
    log_at_ms: u64,
    logged: String,
}

impl Discovery {
    /// The channel whose messages go to [`Discovery::on_message`].
    pub(crate) const CHANNEL: u8 = 255;

    /// For a node that belongs to no cluster. The network's seeds must be set.
    pub(crate) fn new(
        settings: &Settings,
        network: &Network,
        own: NodeId,
        rank: Rank,
    ) -> Discovery {
        let expected = match settings.network.bootstrap_expect.load(Relaxed) {
            0 => network.seeds().len(),
            expected => expected as usize,
        };
        Discovery {
            bootstrap: Some(Bootstrap::new(own, rank, expected)),
            log_at_ms: uptime_ms() + LOG_INTERVAL_MS,
            ..Discovery::default()
        }
    }

    /// Ends bootstrap, because a cluster has admitted this node.
    pub(crate) fn on_joined(&mut self) {
        self.bootstrap = None;
    }

    pub(crate) fn on_message(&mut self, network: &mut Network, message: &Received) {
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
    pub(crate) fn turn(&mut self, network: &mut Network) -> bool {
        let now_ms = uptime_ms();
        let Some(bootstrap) = self.bootstrap.as_mut().filter(|_| self.probe_at_ms <= now_ms) else {
            return false;
        };
        let Err(waiting) = bootstrap.decide(network.survey()) else {
            self.bootstrap = None;
            return true;
        };
        self.probe_at_ms = now_ms + PROBE_INTERVAL_MS;
        let seeds = network.seeds().to_vec();
        for seed in &seeds {
            network.send(Self::CHANNEL, None, seed, &encode(&Message::Probe));
        }
        let reason = waiting.to_string();
        if self.log_at_ms <= now_ms && self.logged != reason {
            tracing::warn!("still trying to join the cluster: {reason}");
            (self.logged, self.log_at_ms) = (reason, now_ms + LOG_INTERVAL_MS);
        }
        false
    }
}

fn encode(message: &Message) -> Vec<u8> {
    postcard::to_allocvec(message).expect("a bootstrap message is plain data")
}
