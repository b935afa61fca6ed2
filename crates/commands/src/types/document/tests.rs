//! Tests of the DOC commands on one node.

use trefoil_document::LiveDocument;
use trefoil_store::types::document::Document;

use crate::testing::{START_MS, Server};

/// The bulk strings of a reply, in order.
fn bulks(mut reply: &[u8]) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    while let Some(end) = reply.iter().position(|&byte| byte == b'\r') {
        let len = str::from_utf8(&reply[1..end]).ok().and_then(|len| len.parse::<usize>().ok());
        let len = len.filter(|_| reply[0] == b'$');
        found.extend(len.map(|len| reply[end + 2..][..len].to_vec()));
        reply = &reply[end + 2 + len.map_or(0, |len| len + 2)..];
    }
    found
}

/// Applies what DOC.READ returns, and returns the new cursor and the bytes that were read.
fn follow(server: &mut Server, cursor: &[u8], copy: &mut LiveDocument) -> (Vec<u8>, usize) {
    let mut updates = bulks(&server.run_words(&[b"DOC.READ", b"d", cursor]));
    let cursor = updates.remove(0);
    updates.iter().for_each(|update| copy.load(update).expect("an update"));
    (cursor, updates.iter().map(Vec::len).sum())
}

fn edit(copy: &mut LiveDocument, text: &str) -> Vec<u8> {
    copy.set_text("text", text).expect("an edit").update.expect("a change")
}

fn drop_caches(server: &Server) {
    server.keyspace.caches().drop_idle(0, 0, u64::MAX);
}

#[test]
fn text_is_edited_by_code_points() {
    Server::new().check(&[
        ("DOC.GET d", "$-1"),
        ("DOC.LEN d", ":0"),
        ("DOC.DELETE d 0 1", ":0"),
        ("DOC.INSERT d 1 x", "-ERR offset is out of range"),
        ("EXISTS d", ":0"),
        ("DOC.APPEND d a😀c", ":3"),
        ("DOC.INSERT d 2 é", ":4"),
        ("DOC.GET d", "$8 a😀éc"),
        ("DOC.DELETE d 1 2", ":2"),
        ("DOC.DELETE d 1 99", ":1"),
        ("DOC.SET d \"a title\" TEXT title", "+OK"),
        ("DOC.GET d", "$1 a"),
        ("DOC.LEN d TEXT title", ":7"),
        ("DOC.GET d TEXT other", "$0 "),
        ("TYPE d", "+document"),
        ("DOC.SET empty \"\"", "+OK"),
        ("DOC.GET empty", "$0 "),
    ]);
}

#[test]
fn bad_arguments_change_nothing() {
    let mut server = Server::new();
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    server.check(&[
        ("DOC.SET d text", "+OK"),
        ("SET s v", "+OK"),
        ("DOC.GET s", wrong_type),
        ("DOC.APPEND s x", wrong_type),
        ("GET d", wrong_type),
        ("DOC.APPEND d \"\\xff\"", "-ERR the text is not valid UTF-8"),
        ("DOC.INSERT d -1 x", "-ERR value is out of range, must be positive"),
        ("DOC.GET d title", "-ERR syntax error"),
        ("DOC.APPLY d junk", "-ERR not in version 1 of the Yjs encoding: it ends too early"),
        ("DOC.STATE d junk", "-ERR not in version 1 of the Yjs encoding: it ends too early"),
        ("DOC.READ d junk", "-ERR invalid document cursor"),
    ]);
    server.limit_records(100);
    let reply = server.run(&format!("DOC.APPEND d {}", "x".repeat(200)));
    assert!(reply.contains("maximum size of a log record"), "{reply}");
    server.check(&[("DOC.GET d", "$4 text")]);
}

#[test]
fn updates_are_exchanged_with_a_copy() {
    let (mut server, mut copy) = (Server::new(), LiveDocument::new(7));
    let (first, second) = (edit(&mut copy, "one"), edit(&mut copy, "one two"));
    assert!(server.run_words(&[b"DOC.APPLY", b"d", &second]).starts_with(b"-INCOMPLETE"));
    let partial = server.run_words(&[b"DOC.APPLY", b"d", &second, b"PARTIAL"]);
    assert_eq!((&partial[..], server.run("EXISTS d")), (&b"*2\r\n:0\r\n:0\r\n"[..], ":0".into()));
    for (update, reply) in [(&first, b":1\r\n"), (&second, b":1\r\n"), (&first, b":0\r\n")] {
        assert_eq!(server.run_words(&[b"DOC.APPLY", b"d", update]), reply);
    }
    assert_eq!(bulks(&server.run_words(&[b"DOC.VECTOR", b"d"])), [copy.vector()]);
    server.check(&[("DOC.APPEND d !", ":8")]);
    let missing = bulks(&server.run_words(&[b"DOC.STATE", b"d", &copy.vector()])).remove(0);
    copy.load(&missing).expect("an update");
    assert!(missing.len() < 20 && copy.text("text").as_deref() == Ok("one two!"));
}

#[test]
fn compaction_bounds_memory_and_a_current_reader_never_needs_the_base() {
    let (mut server, mut copy, mut cursor) = (Server::new(), LiveDocument::new(7), b"0".to_vec());
    for round in 0..3_000 {
        server.run("DOC.APPEND d 0123456789");
        server.run("DOC.DELETE d 3 10");
        if round % 10 == 0 {
            let bytes;
            (cursor, bytes) = follow(&mut server, &cursor, &mut copy);
            assert!(bytes < 1_000 && server.keyspace.memory() < 100_000, "round {round}");
        }
        if round % 1_000 == 0 {
            drop_caches(&server);
        }
    }
    follow(&mut server, &cursor, &mut copy);
    let mut late = LiveDocument::new(8);
    follow(&mut server, b"0", &mut late);
    assert_eq!([copy.text("text"), late.text("text")], [Ok("012".into()), Ok("012".into())]);
    assert_eq!(copy.vector()[0], 1, "the node keeps its client id without the cache");
    server.check(&[("DOC.COMPACT d", ":1"), ("DOC.COMPACT d", ":0"), ("DOC.GET d", "$3 012")]);
    assert!(server.run("DOC.INFO d").contains("$5 bases :1 $7 updates :0 $8 versions :0"));
}

#[test]
fn a_cursor_detects_that_its_document_was_deleted_or_lost_updates() {
    let (mut server, mut copy) = (Server::new(), LiveDocument::new(7));
    server.check(&[("DOC.SET d old", "+OK")]);
    server.write(|txn| {
        let value = txn.pick_up(&txn.key(b"d")).expect("room").expect("a value");
        txn.put_down(&txn.key(b"earlier"), &value);
    });
    server.check(&[("DOC.APPEND d er", ":5")]);
    let cursor = String::from_utf8(follow(&mut server, b"0", &mut copy).0).expect("text");
    server.check(&[(&format!("DOC.READ d {cursor} BLOCK 1"), "*-1"), ("RENAME earlier d", "+OK")]);
    assert!(server.run(&format!("DOC.READ d {cursor} BLOCK 1")).ends_with(":1 *0"));
    assert!(server.run(&format!("DOC.STATE d CURSOR {cursor}")).starts_with("-TRYAGAIN"));
    // The same client id would give two different characters one identity.
    server.check(&[("DOC.APPEND d !", ":4")]);
    follow(&mut server, cursor.as_bytes(), &mut copy);
    assert_eq!(copy.text("text").map(|text| text.len()), Ok(6));

    server.check(&[("DEL d", ":1"), ("DOC.SET d new", "+OK")]);
    let state = copy.state().expect("a state");
    let reply = server.run_words(&[b"DOC.APPLY", b"d", &state, b"CURSOR", cursor.as_bytes()]);
    assert!(reply.starts_with(b"-DELETED"));
    assert!(server.run(&format!("DOC.READ d {cursor}")).starts_with("-DELETED"));
    server.check(&[("DOC.GET d", "$3 new")]);
}

#[test]
fn versions_outlive_edits_compaction_and_a_dump() {
    let mut server = Server::new();
    server.check(&[
        ("DOC.VERSION SAVE d v1", "-ERR no such key"),
        ("DOC.SET d first", "+OK"),
        ("DOC.VERSION SAVE d v1", "+OK"),
        ("DOC.VERSION SAVE d v1", "-ERR the document has a version with this name"),
        ("DOC.SET d second", "+OK"),
        ("DOC.VERSION SAVE d a2", "+OK"),
        ("DOC.COMPACT d", ":1"),
        ("DOC.APPEND d !", ":7"),
    ]);
    let payload = bulks(&server.run_words(&[b"DUMP", b"d"])).remove(0);
    assert_eq!(server.run_words(&[b"RESTORE", b"e", b"0", &payload]), b"+OK\r\n");
    let list = server.run("DOC.VERSION LIST e");
    assert!(
        list.starts_with(&format!("*2 *3 $2 v1 :{START_MS} ")) && list.contains("a2"),
        "{list}"
    );
    server.check(&[
        ("DOC.GET e", "$7 second!"),
        ("DOC.VERSION GET e v1", "$5 first"),
        ("DOC.VERSION DELETE e v1", ":1"),
        ("DOC.VERSION DELETE e v1", ":0"),
        ("DOC.VERSION GET e v1", "$-1"),
        ("DOC.VERSION GET d v1", "$5 first"),
    ]);
}

#[test]
fn a_full_document_takes_deletions_and_then_has_room_again() {
    let (mut server, half) = (Server::new(), vec![b'x'; 9 << 20]);
    for _ in 0..2 {
        assert!(server.run_words(&[b"DOC.APPEND", b"d", &half]).starts_with(b":"));
    }
    server.check(&[
        (
            "DOC.APPEND d x",
            "-ERR the document is full; delete content, or drop its history with DOC.REBUILD",
        ),
        ("DOC.DELETE d 1 99999999", ":18874367"),
        ("DOC.APPEND d y", ":2"),
    ]);
    assert!(server.keyspace.memory() + server.keyspace.caches().memory() < 10_000);
}

#[test]
fn a_document_is_reported_at_half_its_limit() {
    let (mut server, text) = (Server::new(), vec![b'x'; 9 << 20]);
    server.run_words(&[b"DOC.APPEND", b"small", &text[..7 << 20]]);
    server.run_words(&[b"DOC.APPEND", b"d", &text]);
    // Updates that a compaction would drop do not make it full.
    let mut copy = LiveDocument::new(7);
    for _ in 0..9 {
        for text in ["y".repeat(1 << 20), String::new()] {
            let reply = server.run_words(&[b"DOC.APPLY", b"d", &edit(&mut copy, &text)]);
            assert_eq!(reply, b":1\r\n");
        }
    }
    let large = server.keyspace.large_documents();
    assert_eq!(large.take_new(START_MS), [b"d"[..].into()]);
    assert_eq!((large.take_new(START_MS).len(), large.count()), (0, 1));
    assert_eq!((large.take_new(START_MS + 4_000_000).len(), large.count()), (0, 0));
}

#[test]
fn a_rebuild_keeps_content_versions_and_ttl_and_a_revert_covers_all_roots() {
    let mut server = Server::new();
    server.check(&[
        ("DOC.REBUILD d", "-ERR no such key"),
        ("DOC.VERSION REVERT d v1", "-ERR no such key"),
        ("DOC.SET d first", "+OK"),
        ("DOC.VERSION REVERT d v1", "-ERR the document has no version with this name"),
        ("DOC.VERSION SAVE d v1", "+OK"),
        ("DOC.SET d second", "+OK"),
        ("DOC.SET d title TEXT other", "+OK"),
        ("EXPIRE d 100", ":1"),
    ]);
    assert!(server.run("DOC.REBUILD d").starts_with(':'));
    server.check(&[
        ("TTL d", ":100"),
        ("DOC.GET d", "$6 second"),
        ("DOC.GET d JSON other", r#"$20 [{"insert":"title"}]"#),
        ("DOC.VERSION GET d v1 JSON other", "$4 null"),
        ("DOC.VERSION REVERT d v1", ":1"),
        ("DOC.VERSION REVERT d v1", ":0"),
        ("DOC.GET d JSON", r#"$29 {"text":[{"insert":"first"}]}"#),
        ("DOC.GET d JSON a b", "-ERR syntax error"),
        ("DOC.LEN d JSON", "-ERR syntax error"),
    ]);
}

#[test]
fn an_unreadable_update_is_skipped_and_kept() {
    let mut server = Server::new();
    server.check(&[("DOC.SET d text", "+OK")]);
    server.write(|txn| {
        let mut editor = txn.edit_elements::<Document>(&txn.key(b"d")).expect("a document");
        let mut name = editor.view().since(&Default::default()).next().expect("one").name.encode();
        name[8] += 1;
        editor.put(&name, b"junk");
    });
    server.check(&[
        ("DOC.APPEND d !", ":5"),
        ("DOC.COMPACT d", "-ERR the document has an update that cannot be applied"),
    ]);
}

#[test]
fn decoding_takes_the_place_of_other_caches_or_is_refused() {
    let (mut server, text) = (Server::new(), vec![b'x'; 800_000]);
    for key in [b"a", b"b"] {
        drop_caches(&server);
        assert_eq!(server.run_words(&[b"DOC.SET", key, &text]), b"+OK\r\n");
    }
    server.keyspace.set_headroom(0);
    server.check(&[("DOC.LEN a", ":800000")]);
    assert!(server.keyspace.caches().memory() < 1_000_000);
    assert!(server.run_words(&[b"DOC.SET", b"c", &text]).starts_with(b"-OOM"));
    drop_caches(&server);
    assert!(server.run("DOC.LEN a").starts_with("-OOM the command needs"));
    server.check(&[("DOC.APPEND c small", ":5"), ("DEL a", ":1")]);
}
