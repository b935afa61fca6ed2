//! Tests of the peer listener: replication, peer secrets, and invalid or unauthenticated peers.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use trefoil_clock::{ClusterId, NodeId};
use trefoil_wire::peer::{Handshaker, Hello, PEER_VERSIONS, SecretState};

use crate::node::{Node, ask, command, read_to_end, server};

/// The arguments for a peer listener on any free port.
pub(crate) const ANY_PEER: [&str; 2] = ["--peer", "127.0.0.1:0"];
/// The most bytes that a node sends to a peer that has not started the handshake.
const HANDSHAKE_PREFIX_LEN: usize = 4;

/// Sends a command, and returns the first line of the reply.
fn ask_line(node: &Node, words: &[&[u8]]) -> String {
    let mut stream = node.connect();
    stream.write_all(&command(words)).expect("it is read");
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).expect("a reply");
    line.trim_end().to_string()
}

fn peer_port(node: &Node) -> u16 {
    let answer = ask_line(node, &[b"REPLICATION", b"PEER"]);
    answer.strip_prefix(':').and_then(|port| port.parse().ok()).expect("it is a port")
}

/// Connects to the node's peer port.
pub(crate) fn connect_as_peer(node: &Node) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", peer_port(node))).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("it is a duration");
    stream
}

pub(crate) fn leader(words: &[&str]) -> Node {
    Node::start(&[&ANY_PEER, words].concat())
}

/// Starts a node that is configured to follow `of`. Its link may still fail.
pub(crate) fn follower(of: &Node, words: &[&str]) -> Node {
    let leader = format!("127.0.0.1 {}", of.address().port());
    Node::start(&[&ANY_PEER, &["--replicaof", &leader][..], words].concat())
}

/// Asserts that a write to the leader can be read from the follower.
pub(crate) fn assert_follows(follower: &Node, leader: &Node, value: &[u8]) {
    let mut client = leader.connect();
    assert_eq!(ask(&mut client, &command(&[b"SET", b"key", value]), 5), b"+OK\r\n");
    let acknowledged = ask(&mut client, &command(&[b"WAIT", b"1", b"60000"]), 4);
    assert_eq!(acknowledged, b":1\r\n", "{}{}", leader.log(), follower.log());
    let expected = [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat();
    let read = ask(&mut follower.connect(), &command(&[b"GET", b"key"]), expected.len());
    assert!(read == expected, "{}", follower.log());
}

/// Connects to the peer port and completes the handshake, so that the node treats further bytes as
/// peer messages.
fn complete_handshake(node: &Node) -> TcpStream {
    let mut stream = connect_as_peer(node);
    let own = Hello {
        versions: PEER_VERSIONS,
        node: NodeId(7),
        cluster: ClusterId(7),
        nonce: [7; 32],
        client_port: 0,
        client_tls_port: 0,
        secret: SecretState::Unset,
    };
    let (mut out, mut unread) = (Vec::new(), Vec::new());
    let mut handshaker = Handshaker::dial(own, None, &mut out);
    stream.write_all(&out).expect("it is read");
    loop {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("the node sends its handshake");
        unread.extend_from_slice(&byte);
        let progress = handshaker.read(&unread, &mut out).expect("a valid handshake");
        unread.drain(..progress.used);
        if progress.peer.is_some() {
            return stream;
        }
    }
}

/// Lowers the node's descriptor limit, so that it can open only `count` more files.
#[cfg(target_os = "linux")]
fn leave_descriptors(node: &Node, count: u64) {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.child.id())).expect("it runs").count();
    let pid = Pid::from_child(&node.child);
    let limit = Rlimit { current: Some(open as u64 + count), maximum: Some(1 << 10) };
    prlimit(Some(pid), Resource::Nofile, limit).expect("less is allowed");
}

#[test]
fn a_follower_resumes_from_its_log_after_a_restart() {
    let leader = leader(&[]);
    let mut second = follower(&leader, &[]);
    assert_follows(&second, &leader, b"before");
    second.child.kill().expect("it runs");
    second.child.wait().expect("it ends");
    let dir = std::mem::replace(&mut second.dir, tempfile::tempdir().expect("a folder"));
    let again = Node::start_in(dir, &[&["--port", "0"], &ANY_PEER[..]].concat());
    assert_follows(&again, &leader, b"behind");
    let request = command(&[b"INFO", b"stats"]);
    let mut client = leader.connect();
    client.write_all(&[&request[..], b"QUIT\r\n"].concat()).expect("it is read");
    let info = String::from_utf8(read_to_end(&mut client)).expect("it is text");
    assert!(info.contains("sync_partial_ok:1\r\n"), "{info}");
}

#[test]
fn nodes_that_know_the_same_secret_follow_each_other() {
    let leader = leader(&["--peer-secret", "a word"]);
    let second = follower(&leader, &["--peer-secret", "a word"]);
    assert_follows(&second, &leader, b"value");
}

#[test]
fn a_wrong_or_missing_secret_is_rejected_and_logged_on_both_sides() {
    let leader = leader(&["--peer-secret", "a word"]);
    for words in [&["--peer-secret", "another"][..], &[]] {
        let stranger = follower(&leader, words);
        stranger.wait_for("is down");
        stranger.wait_for("secret");
    }
    leader.wait_for("rejected");
    leader.assert_serves();
    let second = follower(&leader, &["--peer-secret", "a word"]);
    assert_follows(&second, &leader, b"value");
}

#[test]
fn garbage_is_rejected_before_and_after_the_handshake() {
    let leader = leader(&[]);
    let mut stranger = connect_as_peer(&leader);
    stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it is read");
    read_to_end(&mut stranger);
    leader.wait_for("rejected");
    let mut stranger = complete_handshake(&leader);
    stranger.write_all(&[0xff; 100_000]).expect("it is read");
    read_to_end(&mut stranger);
    leader.wait_for("dropped a peer link");
    let second = follower(&leader, &[]);
    assert_follows(&second, &leader, b"value");
}

#[test]
fn a_node_open_to_other_hosts_logs_that_peers_must_authenticate() {
    let open = Node::start(&["--peer", "0.0.0.0:0"]);
    assert!(open.log().contains("only nodes on this host may connect as peers"), "{}", open.log());
    let proven = Node::start(&["--peer", "0.0.0.0:0", "--peer-secret", "a word"]);
    assert!(
        !proven.log().contains("only nodes on this host may connect as peers"),
        "{}",
        proven.log()
    );
    let second = follower(&proven, &["--peer-secret", "a word"]);
    assert_follows(&second, &proven, b"value");
}

#[test]
fn a_peer_that_does_not_finish_the_handshake_is_disconnected() {
    let leader = leader(&[]);
    let mut silent = connect_as_peer(&leader);
    let mut halting = connect_as_peer(&leader);
    halting.write_all(b"TR").expect("it is read");
    assert!(read_to_end(&mut silent).len() <= HANDSHAKE_PREFIX_LEN);
    read_to_end(&mut halting);
    leader.assert_serves();
}

#[test]
fn a_follower_closes_a_silent_link() {
    let leader = leader(&[]);
    let second = follower(&leader, &[]);
    assert_follows(&second, &leader, b"value");
    let mut silent = complete_handshake(&second);
    read_to_end(&mut silent);
    assert_follows(&second, &leader, b"again");
}

#[test]
fn a_link_closed_in_mid_frame_does_not_affect_the_node() {
    let leader = leader(&[]);
    for count in [1, 10, 30] {
        let mut stranger = complete_handshake(&leader);
        // Send a partial frame, which ends within the length or within the bytes after it.
        stranger.write_all(&vec![0; count]).expect("it is read");
    }
    let second = follower(&leader, &[]);
    assert_follows(&second, &leader, b"value");
}

#[test]
fn peer_links_are_limited_and_closed_links_free_their_slots() {
    let leader = leader(&[]);
    let mut crowd: Vec<TcpStream> = (0..300).map(|_| connect_as_peer(&leader)).collect();
    leader.wait_for(": too many links");
    let mut last = crowd.pop().expect("there are some");
    read_to_end(&mut last);
    drop(crowd);
    let second = follower(&leader, &[]);
    assert_follows(&second, &leader, b"value");
}

#[test]
#[cfg(target_os = "linux")]
fn peers_are_accepted_once_descriptors_are_available() {
    let leader = leader(&[]);
    let port = peer_port(&leader);
    let mut client = leader.connect();
    assert_eq!(ask(&mut client, b"PING\r\n", 7), b"+PONG\r\n");
    leave_descriptors(&leader, 5);
    let crowd: Vec<TcpStream> = (0..20)
        .map(|_| TcpStream::connect(("127.0.0.1", port)).expect("it is queued at least"))
        .collect();
    while !leader.log().contains("cannot accept peer connections") {
        assert_eq!(ask(&mut client, b"PING\r\n", 7), b"+PONG\r\n");
    }
    drop(crowd);
    let mut stranger = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    stranger.write_all(b"nonsense").expect("it is read");
    read_to_end(&mut stranger);
    while !leader.log().contains("rejected") {
        assert_eq!(ask(&mut client, b"PING\r\n", 7), b"+PONG\r\n");
    }
    assert_eq!(
        leader.log().matches("cannot accept peer connections").count(),
        1,
        "{}",
        leader.log()
    );
}

#[test]
fn only_the_default_peer_port_may_be_in_use() {
    // If the bind fails, another process has the port, which serves the test equally well.
    let _taken = TcpListener::bind("127.0.0.1:7379");
    let node = Node::start(&[]);
    assert!(node.log().contains("so other nodes cannot replicate from this one"), "{}", node.log());
    assert_eq!(peer_port(&node), 0);
    let taken = format!("127.0.0.1:{}", node.address().port());
    let dir = tempfile::tempdir().expect("a folder");
    let data = dir.path().display().to_string();
    let words = ["--port", "0", "--http", "off", "--data-dir", &data, "--peer", &taken];
    let output = server(&words).output().expect("the binary runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("--peer HOST:PORT"), "{stderr}");
    let second = follower(&node, &[]);
    second.wait_for("it has no peer port");
}
