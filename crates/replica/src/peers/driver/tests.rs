//! Session positions across a reload of the data, and links across a rise of the feature level.

use std::sync::Arc;

use trefoil_clock::{Epoch, EpochEntry, EpochTable, FeatureLevel, Hlc, Lsn, NodeId, Position};
use trefoil_cluster::feature_level::Levels;
use trefoil_log::FsDisk;
use trefoil_wire::peer::{Credentials, Handshaker, Hello, PEER_VERSIONS, VersionRange};

use super::transition::Transition;
use super::{Peers, PeersOptions};
use crate::host::NoHost;
use crate::replica::Replica;
use crate::single_leader::sessions::Reload;
use crate::storage::data_dir::{LeaderAddress, PortKind, SavedMembers, SavedRole};

fn options() -> PeersOptions {
    PeersOptions {
        random: Box::new(|| [7; 32]),
        wall_ms: Box::new(|| 1_700_000_000_000),
        client_port: 6_379,
        clean: true,
        stopped_cleanly: true,
        boot: None,
        ready_after: Lsn::ZERO,
    }
}

/// Returns the session floor after a reload of the data. The node has one record, has just started
/// in `role`, and has released replies up to `remote`.
fn seen_before_an_exchange(role: SavedRole, remote: Option<Lsn>) -> Position {
    let replica = Replica::for_tests(NoHost);
    replica.keyspace.sequencer().resume(Lsn(1), Hlc(1));
    let mut epochs = EpochTable::default();
    epochs.push(EpochEntry { epoch: Epoch(1), leader: NodeId(1), first_lsn: Lsn(1) });
    replica.replication.set_epochs(epochs);
    let dir = tempfile::tempdir().expect("a folder");
    let disk = FsDisk::open(dir.path()).expect("it opens");
    let place = (role, SavedMembers::default());
    let mut peers = Peers::new(Arc::clone(&replica), disk, options(), place, 0);
    replica.replication.set_remote(remote);
    peers.change = Some(Transition::install(None, Lsn(1)));
    peers.step(1);
    match replica.sessions.reload_after(0) {
        Some(Reload::SameCluster(shown)) => shown,
        _ => Position::default(),
    }
}

#[test]
fn records_that_a_restarted_follower_never_served_count_as_unseen() {
    let leader = LeaderAddress { host: "127.0.0.1".into(), port: 1, door: PortKind::Peers };
    let role = SavedRole::Follower { leader, adopts: false };
    assert_eq!(seen_before_an_exchange(role, None), Position::default());
}

#[test]
fn served_records_count_as_seen() {
    let seen = seen_before_an_exchange(SavedRole::Leader, None);
    assert_eq!(seen, Position { epoch: Epoch(1), lsn: Lsn(1) });
}

#[test]
fn records_with_unsent_replies_count_as_unseen() {
    let seen = seen_before_an_exchange(SavedRole::Leader, Some(Lsn::ZERO));
    assert_eq!(seen, Position::default());
}

#[test]
fn nothing_more_is_sent_to_an_old_node_that_connected_just_before_the_level_rose() {
    let replica = Replica::for_tests(NoHost);
    replica.feature_level.set(Levels::default());
    let mut epochs = EpochTable::default();
    epochs.push(EpochEntry { epoch: Epoch(1), leader: NodeId(1), first_lsn: Lsn(1) });
    replica.replication.set_epochs(epochs);
    let dir = tempfile::tempdir().expect("a folder");
    let disk = FsDisk::open(dir.path()).expect("it opens");
    let place = (SavedRole::Leader, SavedMembers::default());
    let mut peers = Peers::new(Arc::clone(&replica), disk, options(), place, 0);
    let links =
        [VersionRange { max: PEER_VERSIONS.min, ..PEER_VERSIONS }, PEER_VERSIONS].map(|versions| {
            let (own, mut hello) = (Hello { node: NodeId(9), ..peers.hello(versions) }, Vec::new());
            let _greeting = Handshaker::dial(own, None, &mut hello);
            let link = peers.on_accepted(None, Credentials::None).expect("there is room");
            peers.space(link).expect("it is open")[..hello.len()].copy_from_slice(&hello);
            peers.filled(link, hello.len());
            link
        });
    peers.step(1);
    assert_eq!(links.map(|link| peers.outbound(link).is_some()), [true, true]);
    replica.require_feature_level(FeatureLevel::CURRENT).expect("there is no manifest");
    assert_eq!(links.map(|link| peers.outbound(link).is_some()), [false, true]);
}
