//! Any bytes as Yjs updates for one document: the reader never panics, and yrs applies whatever the
//! reader accepts. The document can then be read, edited, compacted and loaded from its updates.
//!
//! The input is a sequence of updates, separated by [`SEPARATOR`].

#![cfg_attr(fuzzing, no_main)]

use std::sync::LazyLock;

use trefoil_clock::{Hlc, Lsn};
use trefoil_commands::{Call, Hold, families};
use trefoil_fuzz::fuzz_target;
use trefoil_store::txn::{Txn, Writer};
use trefoil_store::{KeyHasher, Keyspace, Sequencer};
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};
use trefoil_wire::{Args, Span};

const SEPARATOR: u8 = 0xfe;
/// The errors that mean that yrs has failed on, or the store holds, an update that was accepted.
const FAULTS: [&str; 2] = ["inconsistent", "cannot be applied"];

/// Creating a keyspace takes much longer than a run.
static KEYSPACE: LazyLock<Keyspace> = LazyLock::new(|| {
    Keyspace::new(KeyHasher::new(1), Sequencer::starting_after(Lsn(0), Hlc(0)), 1)
});

/// Runs a command, and returns its reply or the text of its error.
fn run(writer: &mut Writer, words: &[&[u8]]) -> Result<Vec<u8>, String> {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for word in words {
        spans.push(Span { start: bytes.len() as u32, len: word.len() as u32 });
        bytes.extend_from_slice(word);
    }
    let command = families::all().find(|it| it.spec.name.as_bytes() == words[0]);
    let mut txn = Txn::single(&KEYSPACE, writer, 0, &KEYSPACE.key(words[1]));
    let (mut buf, mut reply) = (ReplyBuf::new(), Vec::new());
    let result = (command.expect("a command").run)(&mut Call {
        args: Args::new(&bytes, &spans),
        txn: &mut txn,
        out: Reply::new(&mut buf, Protocol::Resp2),
        db: 0,
        string_len_max: 1 << 20,
        hold: Hold::Long,
        first_key: None,
        is_in_script: false,
        wait: None,
    });
    txn.commit();
    if let Err(error) = result {
        let text = error.text().to_string();
        assert!(
            !FAULTS.iter().any(|fault| text.contains(fault)),
            "{}: {text}",
            words[0].escape_ascii()
        );
        return Err(text);
    }
    while !buf.is_empty() {
        let before = reply.len();
        reply.extend_from_slice(buf.next_slice(buf.position()));
        buf.advance(reply.len() - before);
    }
    Ok(reply)
}

/// The state vector and the text, decoded from the stored updates.
fn reload(writer: &mut Writer) -> [Result<Vec<u8>, String>; 2] {
    KEYSPACE.caches().drop_idle(0, 0, u64::MAX);
    [run(writer, &[b"doc.vector", b"d"]), run(writer, &[b"doc.get", b"d"])]
}

fuzz_target!(|bytes: &[u8]| {
    let writer = &mut Writer::new(0, 1);
    run(writer, &[b"del", b"d"]).expect("a delete");
    for update in bytes.split(|byte| *byte == SEPARATOR) {
        let _ = run(writer, &[b"doc.apply", b"d", update, b"PARTIAL"]);
        let _ = run(writer, &[b"doc.state", b"d", update]);
    }
    let live = [run(writer, &[b"doc.vector", b"d"]), run(writer, &[b"doc.get", b"d"])];
    assert_eq!(reload(writer), live, "a replica differs");
    run(writer, &[b"doc.compact", b"d"]).expect("a compaction");
    assert_eq!(reload(writer)[0], live[0], "a compaction changes the state vector");
    let _ = run(writer, &[b"doc.get", b"d", b"JSON"]);
    let _ = run(writer, &[b"doc.set", b"d", "a😀b".as_bytes()]);
    let _ = reload(writer);
    let _ = run(writer, &[b"doc.rebuild", b"d"]);
    let _ = reload(writer);
});
