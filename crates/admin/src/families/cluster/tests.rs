//! Tests of CLUSTER against a constructed cluster state.

use trefoil_clock::NodeId;
use trefoil_cluster::control::{Done, Request, RequestError};
use trefoil_node::worker::Flow;
use trefoil_replica::single_leader::replication::testing::row;
use trefoil_store::slot::slot_of;
use trefoil_wire::resp::Protocol;

use crate::test_node;
use crate::topology::long_id;
use crate::topology::testing::{node_of_three, view_of_three};

#[test]
fn the_leader_has_all_slots_and_its_followers_are_replicas() {
    let (mut node, mut client) = node_of_three();
    let (one, two) = (long_id(NodeId(1)), long_id(NodeId(2)));
    let zone = "*2 $17 availability-zone $1 a";
    let leader = format!("*4 $9 127.0.0.1 :7001 $40 {one} {zone}");
    let slots = format!("*1 *4 :0 :16383 {leader} *4 $9 127.0.0.1 :7002 $40 {two} {zone}");
    let myself = format!("{one} 127.0.0.1:7001@9001 myself,master - 0 0 4 connected 0-16383");
    let other = format!("{two} 127.0.0.1:7002@9002 slave {one} 0 1700000000000 4 connected");
    let nodes = format!("{myself}\n{other}\n");
    node.check(
        &mut client,
        &[
            ("CLUSTER SLOTS", &slots),
            ("CLUSTER NODES", format!("${} {nodes}", nodes.len()).trim_end()),
            (&format!("CLUSTER REPLICAS {one}"), &format!("*1 ${} {other}", other.len())),
            (&format!("CLUSTER SLAVES {two}"), "-ERR The specified node is not a master"),
            ("CLUSTER REPLICAS x", "-ERR Unknown node x"),
            (&format!("CLUSTER COUNT-FAILURE-REPORTS {two}"), ":0"),
            ("CLUSTER MYID", &format!("$40 {one}")),
            ("CLUSTER LINKS", "*0"),
        ],
    );
    let shards = node.run(&mut client, "CLUSTER SHARDS");
    assert!(shards.starts_with("*1 *4 $5 slots *2 :0 :16383 $5 nodes *2 *16 $2 id "), "{shards}");
    assert!(shards.contains("$4 role $7 replica $18 replication-offset :0 $6 health $6 online"));
    let info = node.run(&mut client, "CLUSTER INFO");
    for line in [
        "cluster_state:ok",
        "cluster_slots_ok:16384",
        "cluster_known_nodes:2",
        "cluster_size:1",
        "cluster_current_epoch:4",
    ] {
        assert!(info.split(' ').any(|word| word == line), "{line}: {info}");
    }
    client.session.protocol = Protocol::Resp3;
    assert!(node.run(&mut client, "CLUSTER SHARDS").starts_with("*1 %2 $5 slots *2 "));
}

#[test]
fn an_unreachable_follower_is_not_listed_as_a_replica() {
    let (mut node, mut client) = node_of_three();
    let mut view = view_of_three();
    view.silent_ms.insert(NodeId(2), 60_000);
    node.node.replica.control_plane.set_view(view.clone().into());
    let (one, two) = (long_id(NodeId(1)), long_id(NodeId(2)));
    let zone = "*2 $17 availability-zone $1 a";
    let slots = format!("*1 *3 :0 :16383 *4 $9 127.0.0.1 :7001 $40 {one} {zone}");
    let down = format!("CLUSTER COUNT-FAILURE-REPORTS {two}");
    node.check(&mut client, &[("CLUSTER SLOTS", &slots), (&down, ":1")]);
    let nodes = node.run(&mut client, "CLUSTER NODES");
    assert!(nodes.contains(" slave,fail ") && nodes.contains(" disconnected"), "{nodes}");
    view.own = NodeId(2);
    view.silent_ms = [(NodeId(1), 60_000)].into();
    node.node.replica.control_plane.set_view(view.into());
    let info = node.run(&mut client, "CLUSTER INFO");
    assert!(info.contains("cluster_state:fail"), "{info}");
}

#[test]
fn a_standalone_node_is_reported_as_a_cluster_of_one() {
    let mut node = test_node(1);
    let mut client = node.client();
    let id = long_id(NodeId(1));
    let leader = format!("*4 $9 127.0.0.1 :6379 $40 {id} *0");
    node.check(&mut client, &[("CLUSTER SLOTS", &format!("*1 *3 :0 :16383 {leader}"))]);
    node.node.replica.replication.set_followers(vec![row(5)]);
    let slots = node.run(&mut client, "CLUSTER SLOTS");
    assert!(slots.starts_with(&format!("*1 *4 :0 :16383 {leader} ")), "{slots}");
    assert!(node.run(&mut client, "CLUSTER INFO").contains("cluster_state:ok"));
    let refused = node.run(&mut client, "CLUSTER FORGET x");
    assert!(refused.starts_with("-ERR this node is alone"), "{refused}");
}

#[test]
fn the_keys_of_a_slot_are_counted_and_shown() {
    let mut node = test_node(1);
    let mut client = node.client();
    for at in 0..200 {
        node.run(&mut client, &format!("SET {{tag}}{at} v"));
        node.run(&mut client, &format!("SET key{at} v"));
    }
    let slot = slot_of(b"tag");
    let tagged = 200 + (0..200).filter(|at| slot_of(format!("key{at}").as_bytes()) == slot).count();
    node.check(
        &mut client,
        &[
            ("CLUSTER KEYSLOT {tag}1", &format!(":{slot}")),
            (&format!("CLUSTER COUNTKEYSINSLOT {slot}"), &format!(":{tagged}")),
            ("CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot"),
            ("CLUSTER COUNTKEYSINSLOT x", "-ERR Invalid slot"),
            (&format!("CLUSTER GETKEYSINSLOT {slot} 0"), "*0"),
            (&format!("CLUSTER GETKEYSINSLOT {slot} -1"), "-ERR Invalid slot or number of keys"),
            ("MULTI", "+OK"),
            (&format!("CLUSTER COUNTKEYSINSLOT {slot}"), "+QUEUED"),
            ("EXEC", &format!("*1 :{tagged}")),
        ],
    );
    let some = node.run(&mut client, &format!("CLUSTER GETKEYSINSLOT {slot} 3"));
    assert!(some.starts_with("*3 $") && some.matches("{tag}").count() >= 2, "{some}");
    let counts = (0..16_384).map(|slot| {
        let count = node.run(&mut client, &format!("CLUSTER COUNTKEYSINSLOT {slot}"));
        count[1..].parse::<usize>().expect("a number")
    });
    assert_eq!(counts.sum::<usize>(), 400);
}

#[test]
fn members_are_made_voters_and_removed() {
    let (mut node, mut client) = node_of_three();
    let two = NodeId(2);
    let [plain, mut barred, mut gone, mut five] = [(); 4].map(|()| view_of_three());
    barred.state.barred.insert(two);
    gone.state.members.remove(&two);
    five.state.voters = 5;
    for (line, request, before, after) in [
        (format!("CLUSTER PROMOTE-VOTER {two}"), Request::AddVoter(two), &barred, &plain),
        ("CLUSTER DEMOTE-VOTER 127.0.0.1:7002".into(), Request::RemoveVoter(two), &plain, &barred),
        (format!("CLUSTER FORGET {}", long_id(two)), Request::RemoveMember(two), &plain, &gone),
        ("CLUSTER VOTERS 5".into(), Request::SetVoters(5), &plain, &five),
    ] {
        node.node.replica.control_plane.set_view(before.clone().into());
        assert_eq!(node.run(&mut client, &line), "");
        assert_eq!(client.flow, Flow::Retry);
        let asked =
            node.node.replica.control_plane.requests.take().expect("a request was submitted");
        assert_eq!(asked.request, request);
        node.node.replica.control_plane.requests.answer(asked.id, Ok(Done::Agreed));
        // The reply waits until this node has applied the change.
        node.check(&mut client, &[(&line, "")]);
        node.node.replica.control_plane.set_view(after.clone().into());
        node.check(&mut client, &[(&line, "+OK")]);
        node.node.replica.control_plane.set_view(before.clone().into());
        node.check(&mut client, &[(&line, "")]);
        let asked = node
            .node
            .replica
            .control_plane
            .requests
            .take()
            .expect("the request was submitted again");
        node.node.replica.control_plane.requests.answer(asked.id, Err(RequestError::Quorum(two)));
        let refused =
            format!("-ERR without node {two} the reachable voters would not form a majority");
        node.check(&mut client, &[(&line, &refused)]);
    }
    let allowed = "-ERR the number of voters must be 1, 3, 5 or 7";
    node.check(
        &mut client,
        &[
            ("CLUSTER VOTERS 2", allowed),
            ("CLUSTER VOTERS many", allowed),
            ("CLUSTER FORGET nobody", "-ERR Unknown node nobody"),
        ],
    );
}

#[test]
fn a_follower_is_made_leader() {
    let (mut node, mut client) = node_of_three();
    node.check(
        &mut client,
        &[
            ("CLUSTER FAILOVER", "-ERR You should send CLUSTER FAILOVER to a replica"),
            ("CLUSTER FAILOVER soon", "-ERR syntax error"),
        ],
    );
    let mut view = view_of_three();
    view.own = NodeId(2);
    node.node.replica.control_plane.set_view(view.into());
    node.check(&mut client, &[("CLUSTER FAILOVER", "")]);
    let asked = node.node.replica.control_plane.requests.take().expect("a request was submitted");
    assert!(matches!(asked.request, Request::Failover { to: Some(NodeId(2)), .. }));
    node.pass_ms(100);
    node.check(&mut client, &[("CLUSTER FAILOVER", "+OK")]);
}

#[test]
fn manual_topology_commands_are_refused_with_a_reason() {
    let (mut node, mut client) = node_of_three();
    for (line, start) in [
        ("CLUSTER ADDSLOTS 1 2", "-ERR slots cannot be assigned manually"),
        ("CLUSTER SETSLOT 1 STABLE", "-ERR slots cannot be assigned manually"),
        ("CLUSTER MEET 127.0.0.1 1", "-ERR to add a node, start it with --join"),
        ("CLUSTER RESET HARD", "-ERR a node cannot leave its cluster"),
        ("CLUSTER REPLICATE x", "-ERR roles are assigned by the cluster"),
        ("CLUSTER BUMPEPOCH", "-ERR epochs are granted by the cluster"),
        ("CLUSTER FAILOVER TAKEOVER", "-ERR TAKEOVER is not supported"),
    ] {
        let answer = node.run(&mut client, line);
        assert!(answer.starts_with(start), "{line}: {answer}");
    }
    node.check(&mut client, &[("CLUSTER SAVECONFIG", "+OK")]);
    assert!(node.run(&mut client, "CLUSTER HELP").contains(" +CLUSTER <subcommand>"));
}
