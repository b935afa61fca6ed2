//! `trefoil proxy`: workers that forward to a cluster, without data, files or a peer port.

use std::sync::Arc;

use anyhow::{Error, Result};
use trefoil_clock::{EpochTable, FeatureLevel, NodeId};
use trefoil_config::settings::Settings;
use trefoil_log::{ClusterId, Identity};
use trefoil_transport::{Connector, PeerTls};

use super::diskless::Diskless;
use super::prepare_process;
use crate::front;
use crate::proxy::watch_cluster;

/// Runs a proxy until it is told to stop.
///
/// # Errors
/// The settings are invalid, or the cluster is unreachable or unsuitable.
pub fn serve_proxy(settings: Settings) -> Result<()> {
    let seeds = trefoil_node::proxy::configure(&settings).map_err(Error::msg)?;
    if !prepare_process(&settings)? {
        return Ok(());
    }
    let (listeners, tls) = (front::bind(&settings)?, PeerTls::configured(&settings)?);
    // The cluster's id replaces this one once its leader has answered.
    let identity =
        Identity { node: NodeId(rand::random()), cluster: ClusterId::tagged(rand::random()) };
    let process = Diskless::new(settings, (identity, EpochTable::default()))?;
    let node = Arc::clone(&process.node);
    let connector = Connector::new(
        &node.replica.settings,
        identity,
        Some(FeatureLevel::PREVIOUS),
        false,
        None,
        tls,
    );
    connector.set_node(&node);
    watch_cluster(&node, &connector, seeds, |reason| process.http.on_waiting(Some(reason)))?;
    crate::dns::start(&node, None)?;
    tracing::info!("trefoil {} is a proxy: it stores no data", env!("CARGO_PKG_VERSION"));
    process.run(listeners, &connector)
}
