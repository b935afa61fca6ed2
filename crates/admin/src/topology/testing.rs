//! A cluster view for tests: two data nodes, of which the first is the leader, and a witness.

use trefoil_clock::{ClusterId, Epoch, NodeId, ShardId, SortedMap, SortedSet};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::controller::Stage;
use trefoil_cluster::raft::{Index, Term};
use trefoil_cluster::state::{
    Addresses, Command, ControlState, KeyspacePolicy, Location, Member, MemberKind,
};
use trefoil_node::testing::{TestClient, TestNode};
use trefoil_replication::single_leader::Acks;

use crate::test_node;

fn member(node: u128, kind: MemberKind) -> Member {
    let client_port = if kind == MemberKind::Data { 7_000 + node as u16 } else { 0 };
    Member {
        node: NodeId(node),
        generation: 3,
        kind,
        addresses: Addresses {
            peers: ([127, 0, 0, 1], 9_000 + node as u16).into(),
            client_host: "127.0.0.1".into(),
            client_port,
            client_tls_port: 0,
        },
        location: Location { region: "eu".into(), zone: "a".into() },
    }
}

/// A three-node cluster in which the test node is node 1.
pub(crate) fn view_of_three() -> ControlView {
    let mut state = ControlState::new(ClusterId(5));
    let (shard, epoch) = (ShardId(0), Epoch(4));
    let first = member(1, MemberKind::Data);
    let found = Command::Found { member: first, shard, epoch, policy: KeyspacePolicy::alone() };
    let electable = SortedSet::from([NodeId(1), NodeId(2)]);
    for command in [
        found,
        Command::Join(member(2, MemberKind::Data)),
        Command::Join(member(3, MemberKind::Witness)),
        Command::Electable { shard, epoch, generation: 3, version: 1, electable, acks: Acks::Sync },
    ] {
        state.apply(&command).expect("it is in order");
    }
    ControlView {
        own: NodeId(1),
        shard,
        state,
        raft_leader: Some(NodeId(2)),
        term: Term(6),
        index: Index(7),
        voters: SortedSet::from([NodeId(1), NodeId(2), NodeId(3)]),
        learners: SortedSet::new(),
        silent_ms: SortedMap::from([(NodeId(3), 40)]),
        awaits_vote: false,
        stage: Some(Stage::Damped { until_ms: 900 }),
        damped_until_ms: Some(900),
        stranded: Vec::new(),
        lease_until_ms: 0,
        delays: trefoil_cluster::state::Delays::default(),
    }
}

/// Creates a node of that cluster, and a client connected to it.
pub(crate) fn node_of_three() -> (TestNode, TestClient) {
    let mut node = test_node(1);
    node.node.replica.topology.set_managed(true);
    node.node.replica.control_plane.set_view(view_of_three().into());
    let client = node.client();
    (node, client)
}
