//! Test helpers for a node with an archive of diverged records in its data directory.

use tempfile::TempDir;
use trefoil_clock::{Epoch, Hlc, Lsn};
use trefoil_log::{DivergedName, FsDisk, Positions, RunBuilder, Writer, WriterOptions, recover};
use trefoil_node::testing::{START_MS, TestClient, TestNode};
use trefoil_node::worker::Flow;
use trefoil_replica::single_leader::diverged::{
    Cut, Receipt, disk, file_receipt, mark_dropped, receipts,
};
use trefoil_replica::storage::data_dir::stream;
use trefoil_store::record::Effect;

use crate::test_node;

/// Creates a node with an archive of these records. `first` is the LSN of the first one.
pub(crate) fn node_with_archive(
    first: u64,
    records: &[&[Effect<'_>]],
) -> (TestNode, TempDir, DivergedName) {
    let node = test_node(1);
    let dir = tempfile::tempdir().expect("a directory");
    let identity = node.node.replica.replication.identity();
    let disk = FsDisk::open(dir.path()).expect("a disk");
    let recovered = recover(&disk, identity, &Positions::default(), |_| Ok(())).expect("empty");
    let options = WriterOptions::default();
    let mut writer = Writer::open(disk, identity, recovered.end, options).expect("a log");
    let mut run = RunBuilder::new(stream(), Epoch(3), Lsn(1), Hlc::from_millis(START_MS));
    for _ in 1..first {
        run.push(Hlc::from_millis(START_MS), &[]);
    }
    for effects in records {
        let mut bytes = Vec::new();
        effects.iter().for_each(|effect| effect.encode(&mut bytes));
        run.push(Hlc::from_millis(START_MS + 1_000), &bytes);
    }
    writer.append_runs(&[run.run()]).expect("room");
    let archive = writer.archive_tail(stream(), Lsn(first - 1)).expect("an archive");
    let path = dir.path().to_string_lossy().into_owned().into_bytes();
    *node.node.replica.settings.data_dir.write().expect("the lock is not poisoned") = path;
    (node, dir, archive.expect("records were cut"))
}

/// The effect of a SET in table 0.
pub(crate) fn put<'a>(key: &'a str, value: &'a str) -> Effect<'a> {
    let (key, value) = (key.as_bytes(), value.as_bytes());
    Effect::PutString {
        table: 0,
        key,
        value,
        deadline: None,
        raw: false,
        creates: false,
        item: None,
    }
}

/// Retries a command until it gets a reply.
pub(crate) fn answer(node: &mut TestNode, client: &mut TestClient, line: &str) -> String {
    loop {
        let reply = node.run(client, line);
        if client.flow != Flow::Retry {
            return reply;
        }
    }
}

#[test]
fn a_receipt_describes_the_loss_and_outlives_its_archive() {
    let (node, _dir, archive) =
        node_with_archive(5, &[&[put("a", "1"), put("b c", "2")], &[], &[put("a", "3")]]);
    let disk = disk(&node.node.replica.settings).expect("a disk");
    let policy = node.node.replica.settings.policy();
    let cut = Cut { lossless_from_ms: None, at_ms: 77, policy, acknowledged: Lsn(6) };
    let receipt = file_receipt(&disk, &archive, cut).expect("a receipt");
    assert_eq!(receipt.id, "3-5-7");
    assert_eq!((receipt.records, receipt.acknowledged, receipt.keys), (3, 2, 2));
    assert_eq!(receipt.keys_named, ["\"a\"", "\"b c\""]);
    assert_eq!(receipts(&disk).expect("readable"), std::slice::from_ref(&receipt));
    mark_dropped(&disk, &archive, 99).expect("written");
    let dropped = Receipt { dropped_at_ms: 99, ..receipt };
    assert_eq!(receipts(&disk).expect("readable"), [dropped]);
}
