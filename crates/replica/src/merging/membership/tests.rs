//! A founder and a joining node on an in-memory network.

use trefoil_clock::{ClusterId, NodeId, SortedSet};
use trefoil_cluster::state::{Addresses, PeerAddress};
use trefoil_config::settings::Settings;
use trefoil_log::{FaultDisk, FaultPlan};

use super::{Admission, AdmissionOptions, Admitted, MembershipDriver, MembershipInput, Need};
use crate::control::network::{ControlNetwork, Members, Received};
use crate::host::NoHost;
use crate::replica::Replica;
use crate::storage::manifest::{Manifest, read_members, reconcile};

/// Collects a node's messages, which all go to the one other node.
struct Outbox {
    own: NodeId,
    sent: Vec<Received>,
}

impl Outbox {
    fn take(&mut self) -> MembershipInput {
        MembershipInput { messages: std::mem::take(&mut self.sent), rejection: None }
    }
}

impl ControlNetwork for Outbox {
    fn send(&mut self, channel: u8, _: Option<NodeId>, _: &PeerAddress, body: &[u8]) {
        let (node, address, body) = (self.own, address(self.own), body.to_vec());
        self.sent.push(Received { node, is_outdated: false, address, channel, body });
    }

    fn deliver(&mut self, channel: u8, to: Option<NodeId>, at: &PeerAddress, body: &[u8]) -> bool {
        self.send(channel, to, at, body);
        true
    }

    fn reply(&mut self, to: &Received, body: &[u8]) {
        self.send(to.channel, Some(to.node), &to.address, body);
    }

    fn is_linked(&self, _: NodeId) -> bool {
        true
    }

    fn nodes_at(&self, _: &PeerAddress) -> Option<SortedSet<NodeId>> {
        None
    }

    fn set_members(&mut self, _: Members) {}
}

fn address(node: NodeId) -> PeerAddress {
    format!("127.0.0.1:{}", 9_000 + node.0).parse().expect("an address")
}

struct Starting {
    settings: Settings,
    disk: FaultDisk,
    manifest: Manifest,
    admission: Admission<FaultDisk>,
    outbox: Outbox,
}

impl Starting {
    fn new(node: NodeId, seeds: Vec<PeerAddress>) -> Starting {
        let (settings, disk) = (Settings::default(), FaultDisk::new());
        for (name, value) in [("mode", "multi-leader"), ("region", &format!("r{}", node.0))] {
            let flag = (name.as_bytes(), value.as_bytes());
            assert!(trefoil_config::put(&settings, &[flag]).is_ok());
        }
        let manifest = reconcile(&disk, &settings, 7, || Ok(None)).expect("a new directory");
        assert_eq!(Need::of(&settings, &disk, &manifest).ok(), Some(Need::Yes));
        let addresses = Addresses {
            peers: address(node),
            client_host: "127.0.0.1".into(),
            client_port: node.0 as u16,
            client_tls_port: 0,
        };
        let options = AdmissionOptions {
            node,
            addresses,
            has_peer_listener: true,
            seeds,
            new_cluster: ClusterId(node.0),
            wall_ms: 7,
        };
        let admission = Admission::new(&settings, disk.clone(), options, 0).expect("valid flags");
        Starting { settings, disk, manifest, admission, outbox: Outbox { own: node, sent: vec![] } }
    }

    fn step(&mut self, now_ms: u64, input: MembershipInput) -> Option<Admitted> {
        let Starting { settings, manifest, admission, outbox, .. } = self;
        admission.step(now_ms, settings, manifest, outbox, input).expect("it is not refused")
    }
}

#[test]
fn a_node_is_admitted_only_once_the_founder_can_store_the_table() {
    let mut founder = Starting::new(NodeId(1), Vec::new());
    let admitted = founder.step(0, MembershipInput::default()).expect("it has no seeds");
    let Starting { settings, disk, mut outbox, .. } = founder;
    let replica = Replica::configured_for_tests(NoHost, settings);
    let mut driver = MembershipDriver::new(replica.clone(), disk.clone(), admitted, 0);
    let mut joiner = Starting::new(NodeId(2), vec![address(NodeId(1))]);
    let mut run = |from_ms: u64, to_ms: u64| {
        (from_ms..to_ms).step_by(50).find_map(|now_ms| {
            driver.step(now_ms, &mut outbox, joiner.outbox.take()).expect("nothing is fatal");
            joiner.step(now_ms, outbox.take())
        })
    };
    let members = || replica.control_plane.live.view().map(|view| view.table.members.len());

    disk.plan(FaultPlan { capacity_bytes: Some(0), ..FaultPlan::default() });
    assert!(run(0, 10_000).is_none());
    assert_eq!(members(), Some(1));

    disk.plan(FaultPlan::default());
    assert_eq!(run(10_000, 60_000).map(|admitted| admitted.cluster()), Some(ClusterId(1)));
    assert_eq!(members(), Some(2));
    assert!(read_members(&joiner.disk).is_ok_and(|stored| stored.is_some()));
}
