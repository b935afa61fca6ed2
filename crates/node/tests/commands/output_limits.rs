//! Replies that exceed the output limit.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::worker::Flow;

use crate::test_node;

const REFUSED: &str = "-ERR the reply exceeds client-output-buffer-limit";

#[test]
fn an_oversized_reply_from_little_data_closes_the_connection() {
    let mut node = test_node(1);
    node.node.replica.settings.output_hard_bytes[0].store(10_000, Relaxed);
    let value = "v".repeat(1_000);
    let mut client = node.client();
    for line in ["SADD s a", "HSET h a 1", "ZADD z 1 a", "RPUSH l a", &format!("HSET g f {value}")]
    {
        node.run(&mut client, line);
    }
    node.run(&mut client, &format!("MSET k {value} ka {value}"));
    for line in [
        "SRANDMEMBER s -9000000000000000000",
        "HRANDFIELD h -9000000000000000000",
        "HRANDFIELD h -4000000000000000000 WITHVALUES",
        "ZRANDMEMBER z -9000000000000000000",
        &format!("MGET {}", "k ".repeat(20)),
        &format!("HMGET g {}", "f ".repeat(20)),
        &format!("HGETEX g PERSIST FIELDS 20 {}", "f ".repeat(20)),
        &format!("SORT l BY nosort {}", "GET k* ".repeat(20)),
        &format!("COMMAND DOCS {}", "set ".repeat(200)),
        &format!("COMMAND INFO {}", "set ".repeat(200)),
    ] {
        let mut client = node.client();
        assert_eq!(node.run(&mut client, line), REFUSED, "{line}");
        assert_eq!(client.flow, Flow::Close, "{line}");
    }
    node.check(&mut client, &[("SRANDMEMBER s -2", "*2 $1 a $1 a")]);
    assert_eq!(client.flow, Flow::Continue);
}

#[test]
fn without_a_limit_a_reply_is_no_longer_than_a_string_may_be() {
    let mut node = test_node(1);
    node.node.replica.settings.proto_max_bulk_len.store(1 << 20, Relaxed);
    let mut client = node.client();
    node.check(&mut client, &[("SADD s a", ":1"), ("SRANDMEMBER s -999999999999", REFUSED)]);
    assert_eq!(client.flow, Flow::Close);
}

#[test]
fn a_transaction_with_oversized_replies_still_runs_completely() {
    let mut node = test_node(1);
    node.node.replica.settings.output_hard_bytes[0].store(10_000, Relaxed);
    let mut client = node.client();
    node.check(&mut client, &[(&format!("SET k {}", "v".repeat(1_000)), "+OK"), ("MULTI", "+OK")]);
    for _ in 0..15 {
        node.check(&mut client, &[("GET k", "+QUEUED")]);
    }
    node.check(&mut client, &[("SET done 1", "+QUEUED"), ("EXEC", REFUSED)]);
    assert_eq!(client.flow, Flow::Close);
    let mut other = node.client();
    node.check(&mut other, &[("GET done", "$1 1")]);
}
