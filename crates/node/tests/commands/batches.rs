//! Tests of turns with several commands, and of the interaction between workers.

use std::sync::atomic::Ordering;

use trefoil_clock::Lsn;
use trefoil_node::table::TABLE;
use trefoil_node::testing::{START_MS, TestClient};
use trefoil_node::worker::{Flow, Ran, Worker};
use trefoil_replica::exclusive::Wake;
use trefoil_wire::resp::ReplyBuf;
use trefoil_wire::{Args, Span};

use crate::test_node;

/// Runs a command in a turn that the caller has begun.
fn run(worker: &mut Worker, client: &mut TestClient, words: &[&[u8]]) -> Ran {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for word in words {
        spans.push(Span { start: bytes.len() as u32, len: word.len() as u32 });
        bytes.extend_from_slice(word);
    }
    let args = Args::new(&bytes, &spans);
    let prepared = worker.prepare(&client.session, args);
    worker.run(&mut client.session, args, &prepared, &mut ReplyBuf::new())
}

#[test]
fn a_turn_with_large_writes_publishes_them_early() {
    let mut node = test_node(1);
    let mut client = node.client();
    let value = vec![b'v'; 600 << 10];
    let worker = &mut node.workers[0];
    worker.begin_turn(START_MS);
    for queued in [0, 0, 1] {
        _ = run(worker, &mut client, &[b"SET", b"k", &value]);
        assert_eq!(worker.replica.log.bytes() > 1 << 20, queued == 1);
    }
    for command in [&b"MULTI"[..], b"EXEC", b"MULTI"] {
        _ = run(worker, &mut client, &[command]);
    }
    _ = run(worker, &mut client, &[b"SET", b"k", &value]);
    _ = run(worker, &mut client, &[b"EXEC"]);
    let before = worker.replica.log.bytes();
    _ = run(worker, &mut client, &[b"MULTI"]);
    _ = run(worker, &mut client, &[b"DEL", b"k"]);
    _ = run(worker, &mut client, &[b"EXEC"]);
    assert!(worker.replica.log.bytes() > before);
    let _wake = worker.end_turn();
}

#[test]
fn a_command_on_many_stripes_takes_the_exclusive_gate() {
    let mut node = test_node(2);
    let (mut many, mut few) = (node.client_on(0), node.client_on(1));
    let mut words = vec![b"MSET".to_vec()];
    words.extend((0..1_000).map(|i| format!("k{}", i / 2).into_bytes()));
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    node.workers[1].begin_turn(START_MS);
    assert!(node.run_words(&mut many, &words).is_empty());
    assert_eq!(many.flow, Flow::Retry);
    assert_eq!(run(&mut node.workers[1], &mut few, &[b"SET", b"k", b"v"]).flow, Flow::Continue);
    assert_eq!(node.workers[1].end_turn(), Wake::One(0));
    assert_eq!(node.run_words(&mut many, &words), b"+OK\r\n");
    node.check(
        &mut few,
        &[("GET k7", "$2 k7"), ("DBSIZE", ":501"), ("MGET k7 k", "*2 $2 k7 $1 v")],
    );
    let stats = node.run(&mut many, "INFO commandstats");
    assert!(stats.contains("cmdstat_mset:calls=1,"), "{stats}");
}

#[test]
fn a_sort_takes_the_exclusive_gate_only_for_undeclared_keys() {
    let mut node = test_node(2);
    let mut client = node.client_on(0);
    node.workers[1].begin_turn(START_MS);
    for line in ["SORT none", "SORT none DESC ALPHA LIMIT 0 1", "SORT_RO none"] {
        assert_eq!(node.run(&mut client, line), "*0", "{line}");
    }
    for line in ["SORT none BY w*", "SORT none get #", "SORT none STORE to", "SORT_RO none BY w*"] {
        assert_eq!(node.run(&mut client, line), "", "{line}");
        assert_eq!(client.flow, Flow::Retry, "{line}");
    }
    let _wake = node.workers[1].end_turn();
    assert_eq!(node.run(&mut client, "SORT none BY w* STORE to"), ":0");
}

#[test]
fn replies_wait_for_the_log_under_every_fsync_policy() {
    let mut node = test_node(1);
    let mut client = node.client();
    let worker = &mut node.workers[0];
    for policy in ["no", "everysec", "always"] {
        worker.begin_turn(START_MS);
        _ = run(worker, &mut client, &[b"CONFIG", b"SET", b"appendfsync", policy.as_bytes()]);
        assert!(worker.executor.is_gated());
        let written = run(worker, &mut client, &[b"SET", b"k", b"v"]).depends_on();
        assert!(written > Lsn::ZERO);
        assert_eq!(run(worker, &mut client, &[b"GET", b"k"]).depends_on(), written);
        let _wake = worker.end_turn();
        assert!(
            worker.executor.take_queued() > 0 && worker.replica.released() < written,
            "{policy}"
        );
        worker.replica.log.set_progress(written, Lsn::ZERO);
        assert_eq!(worker.replica.released() == written, policy != "always", "{policy}");
    }
}

#[test]
fn replies_wait_for_nothing_without_a_log() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.node.replica.settings.memcache.persistence.store(false, Ordering::Relaxed);
    let worker = &mut node.workers[0];
    worker.begin_turn(START_MS);
    assert!(!worker.executor.is_gated());
    let written = run(worker, &mut client, &[b"SET", b"k", b"v"]).depends_on();
    let _wake = worker.end_turn();
    assert!(worker.executor.take_queued() == 0 && worker.replica.released() >= written);
}

#[test]
fn every_command_is_found_by_its_name_in_any_case() {
    crate::install_commands();
    for entry in TABLE.entries() {
        let upper = entry.spec.name.to_ascii_uppercase();
        for name in [entry.spec.name, &upper] {
            let found = TABLE.find(name.as_bytes()).expect("it is in the table");
            assert_eq!(found.id, entry.id);
            for entry in found.subcommands.iter().chain([found]) {
                assert_eq!(TABLE.by_id(entry.id).map(|e| &e.full_name), Some(&entry.full_name));
            }
        }
    }
    for name in ["", "gett", "ge", "get\0", "no-such-command", "a-name-longer-than-any-other"] {
        assert!(TABLE.find(name.as_bytes()).is_none(), "{name}");
    }
}

#[test]
fn a_container_resolves_to_its_subcommand() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(
        &mut client,
        &[
            ("set k 12", "+OK"),
            ("OBJECT Encoding k", "$3 int"),
            ("object encoding", "-ERR wrong number of arguments for 'object|encoding' command"),
            ("object", "-ERR wrong number of arguments for 'object' command"),
            ("object nix k", "-ERR unknown subcommand 'nix'. Try OBJECT HELP."),
            ("nix a", "-ERR unknown command 'nix', with args beginning with: 'a'"),
        ],
    );
}
