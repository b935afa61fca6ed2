//! Clients that do not read their replies.

use std::io::Write as _;
use std::thread;
use std::time::Duration;

use crate::node::{Node, ask, command, read_to_end};

#[test]
fn a_peer_that_reads_nothing_is_closed_at_the_hard_limit() {
    let node = Node::start(&["--client-output-buffer-limit", "normal 1000000 0 0"]);
    let mut client = node.connect();
    let value = vec![b'x'; 200_000];
    assert_eq!(ask(&mut client, &command(&[b"SET", b"key", &value]), 5), b"+OK\r\n");
    client.write_all(&command(&[b"GET", b"key"]).repeat(500)).expect("it is read");
    let received = read_to_end(&mut client).len();
    assert!(received < 500 * value.len(), "{received} bytes came");
    node.wait_for("hard limit of client-output-buffer-limit");
    node.assert_serves();
}

#[test]
fn a_peer_that_asks_for_a_reply_without_end_is_closed_and_the_others_are_served() {
    let node = Node::start(&["--client-output-buffer-limit", "normal 1000000 0 0"]);
    let mut client = node.connect();
    let fill = b"SADD s a\r\nHSET h a 1\r\nZADD z 1 a\r\n";
    assert_eq!(ask(&mut client, fill, 12), b":1\r\n:1\r\n:1\r\n");
    for request in [
        &b"SRANDMEMBER s -9000000000000000000\r\n"[..],
        b"HRANDFIELD h -9000000000000000000\r\n",
        b"ZRANDMEMBER z -4000000000000000000 WITHSCORES\r\n",
        b"MULTI\r\nSRANDMEMBER s -9000000000000000000\r\nSADD s b\r\nEXEC\r\n",
    ] {
        let mut greedy = node.connect();
        greedy.write_all(request).expect("it is read");
        let received = read_to_end(&mut greedy);
        assert!(
            received.ends_with(b"-ERR the reply exceeds client-output-buffer-limit\r\n"),
            "{} bytes came",
            received.len()
        );
    }
    node.wait_for("hard limit of client-output-buffer-limit");
    assert_eq!(ask(&mut client, b"SCARD s\r\n", 4), b":2\r\n", "a transaction is atomic");
}

#[test]
fn an_unauthenticated_client_that_reads_nothing_is_closed_early() {
    let node = Node::start(&["--requirepass", "secret"]);
    let mut stranger = node.connect();
    // The error replies are longer than the requests. The kernel's buffers absorb the first ones.
    let requests = b"a\r\n".repeat(10_000);
    while stranger.write_all(&requests).is_ok() {}
    read_to_end(&mut stranger);
    node.wait_for("hard limit of client-output-buffer-limit");
}

#[test]
fn a_peer_above_the_soft_limit_is_closed_after_a_while() {
    let node = Node::start(&["--client-output-buffer-limit", "normal 0 100000 1"]);
    let mut client = node.connect();
    let value = vec![b'x'; 200_000];
    assert_eq!(ask(&mut client, &command(&[b"SET", b"key", &value]), 5), b"+OK\r\n");
    client.write_all(&command(&[b"GET", b"key"]).repeat(500)).expect("it is read");
    while !node.log().contains("soft limit of client-output-buffer-limit") {
        node.assert_serves();
        // Each check opens a connection, whose port stays in TIME_WAIT for a minute afterwards.
        thread::sleep(Duration::from_millis(10));
    }
    assert!(read_to_end(&mut client).len() < 500 * value.len());
}

#[test]
fn a_client_may_send_a_large_pipeline_before_it_reads_anything() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let message = vec![b'x'; 1_000];
    let ping = command(&[b"PING", &message]);
    let reply_len = b"$1000\r\n".len() + message.len() + 2;
    client
        .write_all(&ping.repeat(30_000))
        .expect("the server reads requests while replies are unread");
    let replies = ask(&mut client, b"", 30_000 * reply_len);
    assert!(replies.chunks(reply_len).all(|reply| reply.starts_with(b"$1000\r\nxxx")));
    assert_eq!(ask(&mut client, b"PING\r\n", 7), b"+PONG\r\n");
}

#[test]
fn a_peer_that_leaves_in_the_middle_of_a_reply_is_forgotten() {
    let node = Node::start(&["--maxclients", "3"]);
    let value = vec![b'x'; 1_000_000];
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &command(&[b"SET", b"key", &value]), 5), b"+OK\r\n");
    drop(client);
    for _ in 0..50 {
        let mut client = node.connect();
        // The server may refuse the connection until it has noticed that earlier ones are closed.
        let _ = client.write_all(&command(&[b"GET", b"key"]).repeat(20));
    }
    let served = (0..10_000).any(|_| {
        let mut client = node.connect();
        let asked = client.write_all(b"QUIT\r\nPING\r\n").is_ok();
        asked && read_to_end(&mut client) == b"+OK\r\n"
    });
    assert!(served, "all of them are gone");
}
