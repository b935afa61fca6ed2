//! A command that declares a feature level is refused on every path until the cluster reaches it.

use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_cluster::feature_level::{Levels, Report};
use trefoil_commands::{Command, Spec};
use trefoil_node::testing::{START_MS, TestClient, TestNode};
use trefoil_node::worker::{Flow, NodeHandler};
use trefoil_replica::single_leader::replication::testing::row;

use crate::test_node;

pub(crate) const COMMANDS: &[Command<NodeHandler>] = &[Command::new(
    Spec { name: "test.new", arity: 1, level: FeatureLevel::CURRENT, ..Spec::BASE },
    |call| {
        call.reply().simple("RAN");
        Ok(Flow::Continue)
    },
)];

const SCRIPT: &str = "EVAL \"return redis.call('test.new')\" 0";

/// A leader with one follower that runs the previous release and one that is disconnected.
fn mixed_cluster() -> (TestNode, TestClient, String) {
    let mut test = test_node(1);
    let (node, old, absent) = (&test.node, NodeId(7), NodeId(8));
    node.replica.feature_level.set(Levels::default());
    node.replica.replication.set_members(vec![old, absent]);
    node.replica.replication.set_followers(vec![row(7)]);
    node.replica.update_feature_level(0).expect("there is no disk");
    let report = Report {
        node: old,
        supported: FeatureLevel::PREVIOUS,
        levels: Levels::default(),
        region: String::new(),
        leads: false,
        group: Vec::new(),
        is_new: false,
    };
    node.replica.feature_level.on_report(0, None, report);
    let error = format!(
        "-ERR 'test.new' needs feature level {}, but the cluster is at level {}: node {old} \
         (127.0.0.1:7007) runs release {}; node {absent} has not reported its release. \
         Upgrade, start or remove these nodes",
        FeatureLevel::CURRENT,
        FeatureLevel::PREVIOUS,
        FeatureLevel::PREVIOUS.release().expect("it has been released")
    );
    let client = test.client();
    (test, client, error)
}

#[test]
fn the_error_names_the_old_and_the_absent_nodes() {
    let (mut test, mut client, error) = mixed_cluster();
    test.check(&mut client, &[("TEST.NEW", &error), ("SET k v", "+OK")]);
    let reply = test.run(&mut client, SCRIPT);
    assert!(reply.starts_with(&error), "{reply}");
}

#[test]
fn a_transaction_with_the_command_runs_none_of_its_commands() {
    let (mut test, mut client, error) = mixed_cluster();
    test.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED"), ("TEST.NEW", &error)]);
    assert!(test.run(&mut client, "EXEC").starts_with("-EXECABORT"));
    test.check(&mut client, &[("EXISTS k", ":0")]);
}

#[test]
fn an_acl_rule_cannot_name_the_command() {
    let (mut test, mut client, error) = mixed_cluster();
    let error = error.replace("'test.new'", "'ACL rule for test.new'");
    for rules in ["+test.new", "+@all -test.new", "+test.new|first", "+get (~k +test.new)"] {
        test.check(&mut client, &[(&format!("ACL SETUSER u {rules}"), &error)]);
    }
    test.check(&mut client, &[("ACL SETUSER u +@all -get ~test.new", "+OK")]);
}

#[test]
fn a_level_that_falls_during_a_turn_delays_only_later_commands() {
    let mut test = test_node(1);
    let mut client = test.client();
    test.check(&mut client, &[("MULTI", "+OK")]);
    let (replica, worker) = (&test.node.replica, &mut test.workers[0]);
    worker.begin_turn(START_MS);
    // REPLICAOF takes these steps on another thread.
    replica.reset_feature_level().expect("there is no disk");
    replica.require_feature_level(FeatureLevel::CURRENT).expect("there is no disk");
    client.run_within_turn(worker, &[b"TEST.NEW"]);
    let _wake = worker.end_turn();
    assert_eq!(client.take(), b"+QUEUED\r\n");
    assert_eq!(test.run(&mut client, "TEST.NEW"), "");
    assert_eq!(client.flow, Flow::Retry);
}

#[test]
fn the_command_runs_once_the_old_nodes_are_removed() {
    let (mut test, mut client, _) = mixed_cluster();
    test.node.replica.replication.set_members(Vec::new());
    test.node.replica.replication.set_followers(Vec::new());
    test.node.replica.update_feature_level(1).expect("there is no disk");
    let transaction = [("MULTI", "+OK"), ("TEST.NEW", "+QUEUED"), ("EXEC", "*1 +RAN")];
    test.check(&mut client, &[("TEST.NEW", "+RAN"), (SCRIPT, "+RAN")]);
    test.check(&mut client, &[("ACL SETUSER u +test.new", "+OK")]);
    test.check(&mut client, &transaction);
}
