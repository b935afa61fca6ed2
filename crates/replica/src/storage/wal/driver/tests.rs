//! The log thread's notifications to waiting threads.

use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::{Hlc, NodeId};
use trefoil_log::{ClusterId, FaultDisk, FaultPlan, Identity, WriterOptions};
use trefoil_store::KeyHasher;
use trefoil_store::record::{Run, Stamp};

use super::*;
use crate::storage::recovery::{StartOptions, start};

fn driver(queue: &Arc<LogQueue>) -> LogDriver<FaultDisk> {
    driver_on(&FaultDisk::new(), queue)
}

fn driver_on(disk: &FaultDisk, queue: &Arc<LogQueue>) -> LogDriver<FaultDisk> {
    let options = StartOptions {
        identity: Identity { node: NodeId(1), cluster: ClusterId(2) },
        hasher: KeyHasher::new(7),
        tallies: 2,
        log: WriterOptions { segment_bytes: 1 << 16, ..WriterOptions::default() },
    };
    let started = start(disk.clone(), options).expect("an empty disk");
    LogDriver::new(Arc::clone(queue), started.writer, started.report.epoch, Box::new(|_| {}))
}

/// A batch with one record, whose effects are never decoded.
fn batch(lsn: u64) -> LogBatch {
    let base = Stamp { lsn: Lsn(lsn), hlc: Hlc(lsn) };
    LogBatch { runs: vec![Run { base, count: 1, start: 0, len: 3 }], bytes: vec![2, 0, 1] }
}

#[test]
fn a_sync_is_owed_to_records_that_wait_for_their_predecessors() {
    let queue = Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO));
    let mut driver = driver(&queue);
    queue.push(batch(2));
    queue.want_sync();
    driver.turn().expect("a healthy disk");
    assert_eq!(queue.durable(), Lsn::ZERO);
    queue.push(batch(1));
    driver.turn().expect("a healthy disk");
    assert_eq!(queue.durable(), Lsn(2));
    queue.push(batch(3));
    driver.turn().expect("a healthy disk");
    assert_eq!((queue.appended(), queue.durable()), (Lsn(3), Lsn(2)), "no sync was requested");
}

#[test]
fn the_first_record_after_a_clean_stop_is_synced() {
    let queue = Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO));
    let mut driver = driver(&queue).after_stop(true);
    assert!(!write_as_worker(&mut driver, 1));
    driver.turn().expect("a healthy disk");
    assert!(write_as_worker(&mut driver, 2));
    assert_eq!(queue.durable(), Lsn(1));
}

/// Queues a record, and writes it as a worker does. Returns whether the log thread was not needed.
fn write_as_worker(driver: &mut LogDriver<FaultDisk>, lsn: u64) -> bool {
    driver.queue.put(batch(lsn));
    driver.write_inline().expect("no sync fails") && driver.queue.appended() == Lsn(lsn)
}

/// Writes records until `is_done`, with a turn of the log thread whenever one is needed. Returns
/// the last.
fn write_until(
    driver: &mut LogDriver<FaultDisk>,
    is_done: impl Fn(&LogDriver<FaultDisk>) -> bool,
) -> Lsn {
    let first = driver.queue.appended().0 + 1;
    let last = (first..first + 10_000).find(|lsn| {
        if !write_as_worker(driver, *lsn) {
            driver.turn().expect("no sync fails");
        }
        is_done(driver)
    });
    Lsn(last.expect("the condition comes true"))
}

#[test]
fn an_inline_write_leaves_syncs_and_a_full_disk_to_the_log_thread() {
    let (disk, queue) = (FaultDisk::new(), Arc::new(LogQueue::new(Fsync::Everysec, Lsn::ZERO)));
    let mut driver = driver_on(&disk, &queue).with_clock(Arc::new(|| Duration::ZERO));
    queue.want_sync();
    assert!(write_as_worker(&mut driver, 1));
    assert_eq!((queue.appended(), queue.durable()), (Lsn(1), Lsn::ZERO));
    driver.turn().expect("a healthy disk");
    assert_eq!(queue.durable(), Lsn(1), "the sync request is still pending");

    disk.plan(FaultPlan { capacity_bytes: Some(disk.used_bytes()), ..FaultPlan::default() });
    let refused = write_until(&mut driver, |it| it.queue.health() == LogHealth::Stalled);
    assert_eq!(queue.appended().next(), refused);
    disk.plan(FaultPlan::default());
    driver.turn().expect("there is room again");
    assert_eq!((queue.appended(), queue.health()), (refused, LogHealth::Writing));
}

#[test]
fn a_full_disk_refuses_writes_while_those_under_way_still_fit() {
    let (disk, queue) = (FaultDisk::new(), Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO)));
    let now_ms = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&now_ms);
    let mut driver = driver_on(&disk, &queue)
        .with_clock(Arc::new(move || Duration::from_millis(clock.load(Ordering::Relaxed))));
    disk.plan(FaultPlan { capacity_bytes: Some(disk.used_bytes()), ..FaultPlan::default() });
    driver.turn().expect("a full disk is not fatal");
    assert_eq!(queue.health(), LogHealth::Writing, "the first segment is almost empty");

    let last = write_until(&mut driver, |it| it.queue.health() != LogHealth::Writing);
    assert_eq!((queue.appended(), queue.health()), (last, LogHealth::Refusing));
    assert!((1..=10).all(|late| write_as_worker(&mut driver, last.0 + late)));

    disk.plan(FaultPlan::default());
    let timeout = driver.next_timeout().expect("it checks for space without being woken");
    now_ms.fetch_add(timeout.as_millis() as u64, Ordering::Relaxed);
    driver.turn().expect("there is room again");
    assert_eq!(queue.health(), LogHealth::Writing);
}

#[test]
fn only_an_allocation_that_has_failed_can_be_deferred() {
    let (disk, queue) = (FaultDisk::new(), Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO)));
    let seconds = AtomicU64::new(0);
    let clock = move || Duration::from_secs(seconds.fetch_add(1, Ordering::Relaxed));
    let mut driver = driver_on(&disk, &queue).with_clock(Arc::new(clock));
    driver.defer_allocation_if(|| panic!("nothing has failed"));
    disk.plan(FaultPlan { capacity_bytes: Some(disk.used_bytes()), ..FaultPlan::default() });
    driver.turn().expect("a full disk is not fatal");
    disk.plan(FaultPlan::default());
    for must_wait in [true, false] {
        driver.defer_allocation_if(|| must_wait);
        driver.turn().expect("there is room");
        assert_eq!(driver.writer.wants_room(), must_wait);
    }
}

#[test]
fn a_full_disk_declines_an_epoch_and_keeps_the_log_running() {
    let (disk, queue) = (FaultDisk::new(), Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO)));
    let mut driver = driver_on(&disk, &queue);
    let mut begin = |epoch| {
        let entry = EpochEntry { epoch: Epoch(epoch), leader: NodeId(1), first_lsn: Lsn(1) };
        driver.begin_epoch(entry, EpochCause::Grant).expect("a full disk is not fatal")
    };
    disk.plan(FaultPlan { capacity_bytes: Some(disk.used_bytes()), ..FaultPlan::default() });
    let declined = (2..10_000).find(|epoch| matches!(begin(*epoch), Outcome::Failed(_)));
    disk.plan(FaultPlan::default());
    assert!(matches!(begin(declined.expect("the segment fills up")), Outcome::Done));
}

#[test]
fn writes_continue_while_the_sync_thread_is_stuck() {
    let (disk, queue) = (FaultDisk::new(), Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO)));
    let (syncer, thread) = Syncer::pair(&queue);
    let mut driver = driver_on(&disk, &queue).with_syncer(syncer);
    let segments = |driver: &LogDriver<FaultDisk>| driver.writer.segments().count();
    let settle = |driver: &mut LogDriver<FaultDisk>| {
        for _ in 0..5 {
            driver.turn().expect("a healthy disk");
            thread.run_pending();
        }
    };
    settle(&mut driver);
    let covered = write_until(&mut driver, |it| segments(it) == 2);
    queue.want_sync();
    settle(&mut driver);

    // The jobs that retire a segment and sync the log are handed over, and don't run.
    let (durable, files) = (queue.durable(), disk.list().expect("a listing"));
    queue.retain_after(covered);
    queue.put(batch(covered.0 + 1));
    queue.want_sync();
    driver.turn().expect("a healthy disk");
    assert_eq!(disk.list().expect("a listing"), files);
    let last = write_until(&mut driver, |it| segments(it) == 3);
    assert_eq!((queue.appended(), queue.durable()), (last, durable));

    settle(&mut driver);
    assert_eq!((segments(&driver), queue.durable()), (2, Lsn(covered.0 + 1)));
    assert!(driver.writer.start_sync_names().is_none(), "the next rotation needs no sync");
    assert_eq!(driver.next_timeout(), None);
}

#[test]
fn inline_writes_are_off_under_fsync_always() {
    let queue = Arc::new(LogQueue::new(Fsync::Always, Lsn::ZERO));
    let mut driver = driver(&queue);
    assert!(!write_as_worker(&mut driver, 1));
    assert_eq!(queue.appended(), Lsn::ZERO);
    driver.turn().expect("a healthy disk");
    assert_eq!(queue.durable(), Lsn(1));
}

#[test]
fn a_record_too_large_for_any_frame_stops_the_node() {
    let queue = Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO));
    let mut driver = driver(&queue);
    let full = WriteError::NoSpace { file: String::new(), bytes: 1 };
    assert!(driver.failed(full, false).is_ok());
    let large = WriteError::TooLarge { bytes: 1 << 33, max: 1 << 32 };
    assert!(driver.failed(large, false).is_err());
}

#[test]
fn a_full_disk_retries_segment_allocation_ten_times_a_second() {
    let (disk, queue) = (FaultDisk::new(), Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO)));
    let now_ms = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&now_ms);
    let mut driver = driver_on(&disk, &queue)
        .with_clock(Arc::new(move || Duration::from_millis(clock.load(Ordering::Relaxed))));
    disk.plan(FaultPlan { capacity_bytes: Some(disk.used_bytes()), ..FaultPlan::default() });
    let mut tries = 0;
    for _ in 0..100 {
        let before = disk.changes_done();
        driver.turn().expect("a full disk is not fatal");
        tries += u64::from(disk.changes_done() > before);
        now_ms.fetch_add(10, Ordering::Relaxed);
    }
    assert!((1..=10).contains(&tries), "{tries}");
}

#[test]
fn a_spare_that_is_being_prepared_does_not_make_the_disk_full() {
    let (disk, queue) = (FaultDisk::new(), Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO)));
    let (syncer, thread) = Syncer::pair(&queue);
    let preparing = disk.clone();
    // The space is not available until the job has run.
    let syncer = syncer.before_waiting(Box::new(move || {
        preparing.plan(FaultPlan::default());
        thread.run_pending();
    }));
    let mut driver = driver_on(&disk, &queue).with_syncer(syncer);
    write_until(&mut driver, |it| it.syncer.as_ref().is_some_and(|it| it.upkeep.is_running()));
    disk.plan(FaultPlan { capacity_bytes: Some(disk.used_bytes()), ..FaultPlan::default() });
    write_until(&mut driver, |it| {
        assert!(!it.failing);
        it.writer.segments().count() == 2
    });
}
