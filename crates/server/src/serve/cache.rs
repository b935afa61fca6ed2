//! Cache mode (`persistence no`): a lone node with workers, but no files, log thread or peers.

use anyhow::{Result, bail};
use trefoil_clock::{Epoch, EpochEntry, EpochTable, FeatureLevel, Lsn, NodeId};
use trefoil_config::settings::Settings;
use trefoil_log::{ClusterId, Identity};
use trefoil_node::cache_mode::conflicting_parameter;
use trefoil_transport::Connector;

use super::diskless::Diskless;
use crate::clock_sync::ClockThread;
use crate::front::Listener;

/// Runs the node until it is told to stop.
pub(crate) fn run(settings: Settings, listeners: Vec<Listener>) -> Result<()> {
    if let Some(name) = conflicting_parameter(&settings) {
        bail!("--{name} needs the write-ahead log, so it cannot be combined with --persistence no");
    }
    let identity =
        Identity { node: NodeId(rand::random()), cluster: ClusterId::tagged(rand::random()) };
    let first = EpochEntry { epoch: Epoch(1), leader: identity.node, first_lsn: Lsn(1) };
    let epochs = EpochTable::from_entries(vec![first]).expect("a single epoch is in order");
    let process = Diskless::new(settings, (identity, epochs))?;
    process.node.replica.lead_alone();
    tracing::info!("trefoil {} is a cache: nothing is written to disk", env!("CARGO_PKG_VERSION"));
    let level = Some(FeatureLevel::CURRENT);
    let connector =
        Connector::new(&process.node.replica.settings, identity, level, false, None, None);
    let clock = ClockThread::start(None, &connector, Vec::new())?;
    clock.attach(&process.node.replica);
    process.run(listeners, &connector)
}
