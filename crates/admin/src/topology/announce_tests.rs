//! Leader changes and lag alerts reach subscribers.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Epoch, NodeId};
use trefoil_config::settings::LagLimits;
use trefoil_node::mail::Mail;
use trefoil_node::testing::TestNode;
use trefoil_replica::single_leader::replication::testing::row;
use trefoil_replica::single_leader::replication::{FollowerRow, LagMonitor};
use trefoil_wire::resp::ReplyBuf;

use super::testing::view_of_three;
use crate::test_node;

fn announced(node: &TestNode) -> Vec<String> {
    let text = |mail| match mail {
        (_, Mail::Deliver(delivery)) => {
            Some(String::from_utf8_lossy(delivery.body()).replace("\r\n", " "))
        }
        _ => None,
    };
    node.mail().into_iter().filter_map(text).collect()
}

#[test]
fn another_leader_is_announced_once_and_by_each_name() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.run(&mut client, "SUBSCRIBE +switch-master");
    let view = view_of_three();
    node.node.replica.publish_view(view.clone().into());
    assert!(announced(&node).is_empty(), "the leader at startup is not announced");
    let mut later = view;
    let shard = later.state.shards.get_mut(&later.shard).expect("there is one");
    (shard.leader, shard.epoch) = (NodeId(2), Epoch(5));
    node.node.replica.publish_view(later.clone().into());
    let messages = announced(&node);
    assert_eq!(messages.len(), 2, "{messages:?}");
    for (message, name) in messages.iter().zip(["mymaster", "default"]) {
        let text = format!("{name} 127.0.0.1 7001 127.0.0.1 7002");
        assert!(message.contains(&text), "{message}");
    }
    node.node.replica.publish_view(later.into());
    assert!(announced(&node).is_empty());
}

#[test]
fn alerts_are_counted_and_published() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.run(&mut client, "SUBSCRIBE __trefoil__:lag");
    let events = LagMonitor::default().look(
        &mut [FollowerRow { lag_records: 200, ..row(7) }],
        &LagLimits { records: 100, ..LagLimits::default() },
    );
    node.node.replica.announce_lag(&events);
    let mail = node.mail();
    let [(0, Mail::Deliver(delivery))] = &mail[..] else { panic!("no message") };
    let mut out = ReplyBuf::new();
    assert!(client.session.deliver(delivery, &mut out));
    let sent = String::from_utf8_lossy(out.next_slice(out.position()));
    let expected = format!("raised follower={} kind=records lag=200 limit=100", NodeId(7));
    assert!(sent.contains(&expected), "{sent}");
    assert_eq!(node.node.replica.replication.lag_alerts.load(Relaxed), 1);
}
