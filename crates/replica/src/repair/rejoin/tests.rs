//! The files of a rejoin, and crashes while they change.

use trefoil_clock::{ClusterId, Epoch, NodeId, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_config::settings::Settings;
use trefoil_log::{Disk as _, FaultDisk, FaultPlan};

use super::record::{Scope, decode, encode};
use super::verdict::{Message, Response, Verdict};
use super::{CHANNEL, Damage, PeerRecord, Rejoin, Succession};
use crate::control::network::{ControlNetwork, Members, Received};
use crate::repair::rejoin::state::{REPLICATED, SmallFiles as _};

struct Silent;

impl ControlNetwork for Silent {
    fn send(&mut self, _: u8, _: Option<NodeId>, _: &PeerAddress, _: &[u8]) {}
    fn deliver(&mut self, _: u8, _: Option<NodeId>, _: &PeerAddress, _: &[u8]) -> bool {
        false
    }
    fn reply(&mut self, _: &Received, _: &[u8]) {}
    fn is_linked(&self, _: NodeId) -> bool {
        false
    }
    fn nodes_at(&self, _: &PeerAddress) -> Option<SortedSet<NodeId>> {
        None
    }
    fn set_members(&mut self, _: Members) {}
}

fn address() -> PeerAddress {
    ([127, 0, 0, 1], 9).into()
}

fn record() -> PeerRecord {
    PeerRecord {
        node: NodeId(1),
        cluster: ClusterId(2),
        scope: Scope::Member,
        epoch: Epoch(3),
        peers: [address()].into(),
        parameters: [("w".into(), "2".into())].into(),
        rejoined_ms: Some(4),
    }
}

fn succession() -> Succession {
    Succession { former: record(), leader: None, are_files_aside: false }
}

#[test]
fn the_encoding_is_stable_and_detects_every_flipped_byte() {
    let bytes = encode(&succession());
    let golden = [1, 1, 2, 2, 3, 1, 0, 0, 127, 0, 0, 1, 9, 1, 1, b'w', 1, b'2', 1, 4, 0, 0];
    assert_eq!(bytes[..bytes.len() - 4], golden);
    assert_eq!(decode(&bytes), Some(succession()));
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert_eq!(decode::<Succession>(&flipped), None);
    }
}

#[test]
fn all_other_members_must_confirm_at_the_same_time() {
    let disk = FaultDisk::new();
    disk.store(REPLICATED, Some(NodeId(1).to_string().as_bytes())).expect("room");
    let damage =
        Damage { cause: String::new(), is_in_log: true, dir: "d".into(), record: record() };
    let mut rejoin = Rejoin::new(disk.clone(), damage, Vec::new());
    let mut round = |second: u64, members: &[u128]| {
        let sent_ms = second * 1_000;
        let confirm = |&id: &u128| {
            let needed = ["2".to_owned(), "3".to_owned()].into();
            let verdict = Verdict::Confirms { member: id.to_string(), needed };
            let response = Response { sent_ms, verdict, peers: [address()].into() };
            let (node, body) = (NodeId(id), encode(&Message::Response(response)));
            Received { node, is_outdated: false, address: address(), channel: CHANNEL, body }
        };
        let messages: Vec<_> = members.iter().map(confirm).collect();
        rejoin.step(sent_ms, u64::MAX, &mut Silent, &messages)
    };
    assert!((0..5).all(|second| !round(second, &[2])));
    assert!((5..10).all(|second| !round(second, &[3])));
    assert!(!round(10, &[2, 3]));
    assert_eq!(disk.list().expect("readable"), [REPLICATED]);
    assert!(round(11, &[2, 3]));
}

#[test]
fn after_a_crash_at_any_step_the_node_keeps_its_old_files_and_joins() {
    for step in 0..20 {
        let disk = FaultDisk::new();
        for name in ["diverged-1", "manifest", "node.id", "wal-1"] {
            disk.store(name, Some(b"old")).expect("room");
        }
        succession().write(&disk).expect("room");
        let power_off_after = Some(disk.changes_done() + step);
        disk.plan(FaultPlan { power_off_after, ..FaultPlan::default() });
        _ = Succession::resume(&disk, &Settings::default(), Vec::new());
        disk.crash(step);
        disk.plan(FaultPlan::default());

        let settings = Settings::default();
        Succession::resume(&disk, &settings, Vec::new()).expect("a sound disk");
        assert!(settings.is_given("join") && settings.is_given("w"));
        assert!(disk.contents("diverged-1").is_some());
        for name in ["manifest", "node.id", "wal-1"] {
            assert_eq!(disk.contents(name), None);
            assert_eq!(disk.contents(&format!("damaged-00000000-{name}")), Some(b"old".to_vec()));
        }
    }
}
