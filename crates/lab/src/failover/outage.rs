//! A single failover in a new cluster, for `cargo xtask bench`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use super::rounds::{self, Rules};
use super::{Audit, Fault, Load, LoadConfig, start_cluster, wait_until_healthy};
use crate::cluster::{Acks, Cluster, NodeConfig};

pub(super) const NODES: usize = 3;
pub(super) const CLIENTS: usize = 8;

/// A failover as the clients experienced it.
pub(crate) struct Outage {
    /// From the fault until every client has had a write acknowledged. The first such write would
    /// mislead: SIGSTOP takes a moment, in which the old leader may answer a forwarded write.
    pub(crate) all_ms: f64,
    /// Acknowledged writes that were missing afterwards.
    pub(crate) lost: usize,
}

pub(super) fn load_config() -> LoadConfig {
    LoadConfig {
        clients: CLIENTS,
        rate: 250,
        timeout: Duration::from_secs(1),
        retry_for: Duration::ZERO,
    }
}

/// Starts three semi-synchronous nodes in `dir`, and applies `fault` to the leader under load.
pub(crate) fn measure_outage(
    binary: &Path,
    dir: &Path,
    fault: Fault,
    failover_timeout_ms: u32,
) -> Result<Outage> {
    let acks = Acks::SemiSync(1);
    let node_config = NodeConfig::single_leader(binary.into(), acks, &[]);
    let mut cluster = match fault.needs_hosts() {
        true => Cluster::on_hosts(node_config, dir, NODES)?,
        false => Cluster::on_this_host(node_config, dir, NODES)?,
    };
    start_cluster(&cluster)?;
    let addresses = cluster.addresses();
    let (leader, _) = wait_until_healthy(&cluster)?;
    let timeout = failover_timeout_ms.to_string();
    cluster.ask(leader, &["KEYSPACE", "ALTER", "default", "failover-timeout", &timeout])?;

    let load = Load::start(addresses.clone(), load_config())?;
    let rules = Rules { fault, hold: Duration::ZERO, by_hand: false };
    let mut rng = SmallRng::seed_from_u64(rand::random());
    let round = rounds::play(&mut cluster, &load, &rules, &mut rng)?;
    let mut audit = Audit::new(acks, CLIENTS);
    audit.advance(&addresses, round.leader, &load.outcomes())?;
    // Lost writes are a result. Any other inconsistency makes the sample invalid.
    let complaints = audit.complaints();
    ensure!(complaints.is_empty() || audit.lost() > 0, "{}", complaints.join("; "));
    Ok(Outage {
        all_ms: round.all_ms.context("some clients could not write after the fault")?,
        lost: audit.lost(),
    })
}
