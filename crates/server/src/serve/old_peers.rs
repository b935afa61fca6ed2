//! Dials the peers of an old data directory before it is upgraded; see
//! [`trefoil_replica::storage::upgrade`].

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use trefoil_clock::{ClusterId, FeatureLevel, Identity, NodeId};
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_replica::storage::data_dir::PortKind;
use trefoil_replica::storage::upgrade::{OldPeer, StoredPeer, stored_peers};
use trefoil_transport::{Connector, LinkError, LinkKind, PeerTls, locate, text};
use trefoil_wire::address::join;

use crate::peers::look_up_peer_port_at_start;

/// A peer that is down, or is itself still loading its data, delays the start by about this long.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the directory is old, and one of its peers still runs an older release.
///
/// Call it before the peer port is bound. Nodes that start together then refuse each other's
/// connections at once, instead of waiting for each other.
pub(super) fn check(settings: &Settings, tls: Option<PeerTls>) -> Result<()> {
    let dir = PathBuf::from(text(&settings.data_dir));
    // The start itself creates a missing directory, and reports any other error.
    let Ok(disk) = FsDisk::open_unlocked(&dir) else { return Ok(()) };
    let peers = stored_peers(&disk, settings);
    if peers.is_empty() {
        return Ok(());
    }
    // A hello shows the sender's versions before any id or proof is checked.
    let identity = Identity { node: NodeId(rand::random()), cluster: ClusterId(0) };
    let connector = &Connector::new(settings, identity, None, true, None, tls);
    let found = thread::scope(|scope| {
        let dial = |peer| scope.spawn(move || Some((peer, old_level(settings, connector, peer)?)));
        let dials: Vec<_> = peers.iter().map(dial).collect();
        dials.into_iter().find_map(|dial| dial.join().expect("a dial does not panic"))
    });
    let Some((StoredPeer { address: peer, .. }, supported)) = found else { return Ok(()) };
    Err(OldPeer { dir, address: join(&peer.host, peer.port), supported }.into())
}

/// The level that a peer supports, if it answers and is too old.
fn old_level(
    settings: &Settings,
    connector: &Connector,
    StoredPeer { address: peer, node: expected }: &StoredPeer,
) -> Option<FeatureLevel> {
    let port = match peer.door {
        PortKind::Peers => peer.port,
        PortKind::Clients => look_up_peer_port_at_start(settings, &peer.host, peer.port)?,
    };
    let endpoints = locate(&peer.host, port).ok()?;
    endpoints.into_iter().find_map(|endpoint| {
        // Every release answers the hello of a status link.
        match connector.dial_within(&peer.host, endpoint, LinkKind::Status, DIAL_TIMEOUT) {
            Err(LinkError::TooOld { node, supported, .. })
                if expected.is_none_or(|it| it == node) =>
            {
                Some(supported)
            }
            _ => None,
        }
    })
}
