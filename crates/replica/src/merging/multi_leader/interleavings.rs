//! Tests receivers that merge side by side under many thread interleavings. See
//! [`crate::interleavings`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use shuttle::thread;
use trefoil_clock::{Dot, Epoch, Hlc, Lsn, Origin, RegionId, VersionVector};
use trefoil_config::settings::Settings;
use trefoil_replication::multi_leader::CausalDelivery;
use trefoil_store::crdt::{RegionProgress, clock_of_bytes};
use trefoil_store::record::{Effect, Note};

use super::Delivery;
use crate::host::NoHost;
use crate::interleavings::{Bell, explore_replica};
use crate::replica::Replica;

const WALL_MS: u64 = 1_700_000_000_000;
const B: RegionId = RegionId(1);
const C: RegionId = RegionId(2);

/// Member `a` of three, which stores all partitions.
fn member() -> Arc<Replica> {
    let settings = Settings::default();
    *settings.replication.region.write().expect("unpoisoned") = b"a".into();
    *settings.replication.regions.write().expect("unpoisoned") = b"a=h:1,b=h:2,c=h:3".into();
    settings.replication.copies.store(2, SeqCst);
    let replica = Replica::configured_for_tests(NoHost, settings);
    replica.merging.begin_epoch(&replica, WALL_MS);
    replica
}

/// The dot of a peer's write to `key`.
fn dot(replica: &Replica, peer: RegionId, key: &[u8], tick: u64) -> Dot {
    let partition = replica.keyspace.shard_of(replica.keyspace.key(key).stripe());
    let origin = Origin::of_region(peer, Epoch(1)).in_shard(partition);
    Dot { stamp: Hlc(Hlc::from_millis(WALL_MS).0 + tick), origin }
}

fn put(out: &mut Vec<u8>, dot: Dot, key: &[u8]) {
    let (mut effects, value) = (Vec::new(), &dot.stamp.0.to_le_bytes());
    Effect::PutString {
        table: 0,
        key,
        value,
        deadline: None,
        raw: false,
        creates: false,
        item: None,
    }
    .encode(&mut effects);
    Note::encode_merged(out, dot, &[], &effects);
}

/// Merges one message on a new thread, which sleeps while its next record is blocked.
fn receive(
    replica: &Arc<Replica>,
    bell: &Arc<Bell>,
    peer: RegionId,
    message: Vec<u8>,
) -> thread::JoinHandle<()> {
    let (replica, bell) = (Arc::clone(replica), Arc::clone(bell));
    let subscription = replica.merging.subscription(&replica, peer, WALL_MS).expect("it merges");
    let mut link = CausalDelivery::new(peer, subscription);
    let start = replica.keyspace.standing().expect("it merges");
    link.on_progress(&RegionProgress { clock: VersionVector::default(), ..start });
    thread::spawn(move || {
        let mut records = &message[..];
        while !records.is_empty() {
            let delivery = replica.merging.deliver(&replica, &mut link, &mut records, WALL_MS);
            if delivery.expect("good records") == Delivery::Blocked {
                bell.wait();
            }
        }
    })
}

/// Takes the queued records, in log order.
fn take_log(replica: &Replica) -> Vec<(Lsn, Vec<u8>)> {
    let mut log = Vec::new();
    for batch in replica.log.take().batches {
        let lsns = batch.runs.iter().flat_map(|run| run.base.lsn.0..=run.last_lsn().0).map(Lsn);
        log.extend(lsns.zip(batch.effects_from(0).map(<[u8]>::to_vec)));
    }
    log.sort();
    log
}

/// Fails if the merger does not wait for the lanes, if a lane leaves before it has queued its
/// records, if a dot is visible before its LSN, or if a blocked lane misses its dependency.
#[test]
fn shuttle_lanes_keep_the_causal_order_and_leave_the_merger_alone() {
    static HAVE_OVERLAPPED: AtomicBool = AtomicBool::new(false);
    explore_replica(8, || {
        let (replica, bell) = (member(), Arc::new(Bell::default()));
        let (merging, keyspace, woken) = (&replica.merging, &replica.keyspace, Arc::clone(&bell));
        merging.on_receivers_due(move || woken.ring());
        let mut log = take_log(&replica);
        // The two writes to `x` are concurrent, and the second to `y` has observed the first.
        let writes = [(B, b"x", 1), (B, b"y", 2), (C, b"x", 3), (C, b"y", 4)];
        let [bx, by, cx, cy] = writes.map(|(peer, key, tick)| dot(&replica, peer, key, tick));
        let (mut from_b, mut from_c) = (Vec::new(), Vec::new());
        put(&mut from_b, bx, b"x");
        put(&mut from_b, by, b"y");
        put(&mut from_c, cx, b"x");
        Note::encode_merged(&mut from_c, by, &[], &[]);
        put(&mut from_c, cy, b"y");
        let receivers =
            [(B, from_b), (C, from_c)].map(|(peer, it)| receive(&replica, &bell, peer, it));

        HAVE_OVERLAPPED.fetch_or(merging.merge_locks.beside_lanes().running_lanes == 2, SeqCst);
        let (acknowledged, needed) = keyspace.clock_and_last_merged();
        let mut merger = merging.merger();
        merger.log_progress(keyspace, keyspace.standing().expect("it merges"));
        merger.publish(&replica);
        log.extend(take_log(&replica));
        assert_eq!(log.len() as u64, keyspace.sequencer().last_lsn().0, "all records are queued");
        drop(merger);
        receivers.into_iter().for_each(|it| it.join().expect("no panic"));

        log.extend(take_log(&replica));
        let mut merged = VersionVector::default();
        for (lsn, effects) in &log {
            match Effect::decode(&mut &effects[..]).expect("a good record") {
                Effect::Note(Note::Merged { dot, .. }) => {
                    assert!(!merged.covers(dot) && (dot != cy || merged.covers(by)));
                    assert!(
                        !acknowledged.covers(dot) || *lsn <= needed,
                        "it is acknowledged early"
                    );
                    merged.advance(dot);
                }
                Effect::Note(Note::Progress { clock, .. }) => {
                    let clock = clock_of_bytes(clock).expect("a good clock");
                    assert!(
                        [bx, by, cx, cy].iter().all(|it| clock.covers(*it) == merged.covers(*it))
                    );
                }
                _ => {}
            }
        }
        assert_eq!(merged.ends().len(), 4);
        assert_eq!(keyspace.conflicts().map(|it| it.total()), Some(1), "only `x` has a conflict");
    });
    assert!(HAVE_OVERLAPPED.load(SeqCst), "two links merge at the same time");
}
