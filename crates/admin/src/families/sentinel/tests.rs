//! Tests of SENTINEL in RESP2 and RESP3, on a standalone node and in a cluster.

use trefoil_clock::NodeId;
use trefoil_node::testing::TestNode;
use trefoil_replica::single_leader::replication::testing::row;
use trefoil_wire::resp::Protocol;

use crate::test_node;
use crate::topology::long_id;
use crate::topology::testing::view_of_three;

fn member() -> TestNode {
    let node = test_node(1);
    node.node.replica.topology.set_managed(true);
    node.node.replica.control_plane.set_view(view_of_three().into());
    node
}

#[test]
fn the_leader_is_reported_under_each_service_name() {
    let mut node = member();
    let mut client = node.client();
    let address = "*2 $9 127.0.0.1 $4 7001";
    node.check(
        &mut client,
        &[
            ("SENTINEL get-master-addr-by-name mymaster", address),
            ("sentinel GET-PRIMARY-ADDR-BY-NAME default", address),
            ("SENTINEL get-master-addr-by-name other", "*-1"),
            ("CONFIG SET sentinel-name \"other shop-7\"", "+OK"),
            ("SENTINEL get-master-addr-by-name other", address),
            ("SENTINEL get-master-addr-by-name mymaster", "*-1"),
            ("CONFIG GET sentinel-name", "*2 $13 sentinel-name $12 other shop-7"),
        ],
    );
    let masters = node.run(&mut client, "SENTINEL MASTERS");
    assert!(masters.starts_with("*2 *40 $4 name $5 other $2 ip "), "{masters}");
    client.session.protocol = Protocol::Resp3;
    let masters = node.run(&mut client, "SENTINEL MASTERS");
    assert!(masters.starts_with("*2 %20 $4 name $5 other $2 ip "), "{masters}");
    node.check(&mut client, &[("SENTINEL get-master-addr-by-name mymaster", "_")]);
}

#[test]
fn nodes_are_described_in_the_fields_that_clients_read() {
    let mut node = member();
    let mut client = node.client();
    let reply = node.run(&mut client, "SENTINEL MASTER mymaster");
    for part in [
        "$2 ip $9 127.0.0.1 $4 port $4 7001 ",
        "$5 flags $6 master ",
        "$10 num-slaves $1 1 $19 num-other-sentinels $1 1 $6 quorum $1 2 ",
    ] {
        assert!(reply.contains(part), "{part:?} in {reply}");
    }
    let reply = node.run(&mut client, "SENTINEL REPLICAS mymaster");
    for part in [
        "*1 *",
        "$4 name $14 127.0.0.1:7002 ",
        "$5 flags $5 slave ",
        "$11 master-host $9 127.0.0.1 $11 master-port $4 7001 ",
    ] {
        assert!(reply.contains(part), "{part:?} in {reply}");
    }
    assert_eq!(reply, node.run(&mut client, "SENTINEL SLAVES mymaster"));
    let reply = node.run(&mut client, "SENTINEL SENTINELS mymaster");
    assert!(reply.starts_with("*1 *") && reply.contains("$4 port $4 7002 "), "{reply}");
    assert!(reply.contains("$5 flags $8 sentinel "), "{reply}");
    let id = long_id(NodeId(1));
    node.check(&mut client, &[("SENTINEL MYID", &format!("$40 {id}"))]);
}

#[test]
fn an_unreachable_node_is_reported_as_down() {
    let mut node = member();
    let mut client = node.client();
    node.check(
        &mut client,
        &[
            ("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 7001 0 *", "*3 :0 $1 * :0"),
            (
                "SENTINEL CKQUORUM mymaster",
                "+OK 2 usable Sentinels. Quorum and failover authorization can be reached",
            ),
        ],
    );
    let mut view = view_of_three();
    view.own = NodeId(2);
    view.silent_ms.insert(NodeId(1), 5_000);
    node.node.replica.control_plane.set_view(view.into());
    node.check(
        &mut client,
        &[
            ("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 7001 0 *", "*3 :1 $1 * :0"),
            ("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 7002 0 *", "*3 :0 $1 * :0"),
            (
                "SENTINEL CKQUORUM mymaster",
                "-NOQUORUM 1 usable Sentinels. Not enough available Sentinels to reach the specified \
                 quorum for this master",
            ),
        ],
    );
    let reply = node.run(&mut client, "SENTINEL MASTER mymaster");
    assert!(reply.contains("$5 flags $20 master,s_down,o_down "), "{reply}");
}

#[test]
fn a_leader_without_a_cluster_is_reported_with_its_followers() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.node.replica.replication.set_followers(vec![row(5)]);
    node.check(
        &mut client,
        &[
            ("SENTINEL get-master-addr-by-name mymaster", "*2 $9 127.0.0.1 $4 6379"),
            ("SENTINEL PENDING-SCRIPTS", "*0"),
        ],
    );
    let reply = node.run(&mut client, "SENTINEL REPLICAS mymaster");
    assert!(reply.contains("$4 name $14 127.0.0.1:7005 "), "{reply}");
}

#[test]
fn unsupported_subcommands_are_refused_with_a_reason() {
    let mut node = member();
    let mut client = node.client();
    for (line, start) in [
        ("SENTINEL MASTER x", "-ERR No such master with that name"),
        ("SENTINEL REPLICAS x", "-ERR No such master with that name"),
        ("SENTINEL SENTINELS x", "-ERR No such master with that name"),
        ("SENTINEL CKQUORUM x", "-ERR No such master with that name"),
        ("SENTINEL FAILOVER x", "-ERR No such master with that name"),
        ("SENTINEL MONITOR a 127.0.0.1 1 2", "-ERR a node monitors only its own cluster"),
        ("SENTINEL SET mymaster quorum 1", "-ERR Sentinel options are not supported"),
        ("SENTINEL RESET *", "-ERR the cluster manages its membership"),
        ("SENTINEL NIX", "-ERR unknown subcommand 'NIX'. Try SENTINEL HELP."),
    ] {
        let answer = node.run(&mut client, line);
        assert!(answer.starts_with(start), "{line}: {answer}");
    }
    assert!(node.run(&mut client, "SENTINEL HELP").starts_with("*17 +SENTINEL "));
}
