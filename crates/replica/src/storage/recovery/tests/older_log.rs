//! Recovery from a snapshot that came with the log from before its start.

use trefoil_clock::EpochEntry;
use trefoil_log::{
    Attachment, OldData, Replacement, Reseed, SnapshotEnd, SnapshotReader, SnapshotWriter,
    list_diverged, write_all_at,
};

use super::*;
use crate::storage::data_dir::INCOMING;

#[test]
fn older_records_stay_in_the_log_and_are_not_applied() {
    let mut leader = Life::begin(&FaultDisk::new()).expect("an empty disk");
    let _pin = leader.replica.log.pin(Lsn::ZERO);
    (0..200_u8).for_each(|value| leader.put(b"a", &[value; 50]));
    let name = leader.save();
    leader.put(b"a", b"after the snapshot");
    let log = &leader.replica.log;
    let (written, layout) = (log.written_end().expect("a log"), log.changes_hold.layout());
    let attachment = Attachment::select(&layout, &written, stream(), (Lsn(100), Lsn(200)));
    let attachment = attachment.expect("older records");
    let mut bytes = vec![0; attachment.bytes() as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        filled += attachment.read(&leader.disk, &mut bytes[filled..], filled as u64);
    }

    let disk = FaultDisk::new();
    let bytes = [leader.disk.contents(&name).expect("the snapshot"), bytes].concat();
    write_all_at(&disk.create(INCOMING).expect("room"), &bytes, 0).expect("room");
    let (part, identity) = (Some(INCOMING.into()), options().identity);
    let with = Replacement { part, identity, used_epoch: Epoch(1), old: OldData::Remove };
    Reseed::begin(&disk, &with).and_then(|it| it.finish(|_| Ok(()))).expect("a healthy disk");
    for seed in 0..2 {
        disk.crash(seed);
        let life = Life::begin(&disk).expect("a snapshot and an older log");
        assert_eq!(life.get(b"a"), Some(vec![199; 50]));
        let log = life.replica.log.state();
        assert!(Lsn::ZERO < log.floor && log.floor <= Lsn(100) && log.end == Lsn(200), "{log:?}");
    }
}

#[test]
fn only_slots_within_the_limit_get_older_records() {
    let mut life = Life::begin(&FaultDisk::new()).expect("an empty disk");
    (0..200_u8).for_each(|value| life.put(b"a", &[value; 50]));
    let hold = &life.replica.log.changes_hold;
    let oldest = |slots: &[u64], bytes_max| {
        hold.set_slots(slots.iter().copied().map(Lsn).collect(), bytes_max);
        hold.oldest_slot_before(Lsn(200)).map(|lsn| lsn.0)
    };
    assert_eq!(oldest(&[190, 3], 1 << 20), Some(3));
    assert_eq!(oldest(&[190, 3], 8 << 10), Some(190));
    assert_eq!(oldest(&[3], 8 << 10), None);
    assert_eq!(oldest(&[200], 1 << 20), None);
}

/// A node with a seed from record 200 to 210 and no later log. A new epoch starts at record 201.
fn with_incomplete_seed(is_attached: bool) -> FaultDisk {
    let mut leader = Life::begin(&FaultDisk::new()).expect("an empty disk");
    let _pin = leader.replica.log.pin(Lsn::ZERO);
    (0..200_u8).for_each(|value| leader.put(b"a", &[value; 50]));
    let name = leader.save();
    let mut header = SnapshotReader::open(&leader.disk, &name).expect("valid").header().clone();
    header.epochs.push(EpochEntry { epoch: Epoch(5), leader: NodeId(9), first_lsn: Lsn(201) });
    let (scratch, end) = (FaultDisk::new(), SnapshotEnd { lsn: Lsn(210), hlc: header.start_hlc });
    let name = SnapshotWriter::create(scratch.clone(), &header).expect("room").finish(end);
    let mut bytes = scratch.contents(&name.expect("room")).expect("the snapshot");
    if is_attached {
        let log = &leader.replica.log;
        let (written, layout) = (log.written_end().expect("a log"), log.changes_hold.layout());
        let attachment = Attachment::select(&layout, &written, stream(), (Lsn::ZERO, Lsn(200)));
        let (attachment, start) = (attachment.expect("older records"), bytes.len());
        let mut filled = 0;
        bytes.resize(start + attachment.bytes() as usize, 0);
        while start + filled < bytes.len() {
            filled += attachment.read(&leader.disk, &mut bytes[start + filled..], filled as u64);
        }
    }
    let disk = FaultDisk::new();
    write_all_at(&disk.create(INCOMING).expect("room"), &bytes, 0).expect("room");
    let (part, identity) = (Some(INCOMING.into()), options().identity);
    let with = Replacement { part, identity, used_epoch: Epoch(1), old: OldData::Remove };
    let reseed = Reseed::begin(&disk, &with).expect("a healthy disk");
    assert_eq!(reseed.older_records().first, is_attached.then_some(Lsn(1)));
    reseed.finish(|_| Ok(())).expect("a healthy disk");
    disk
}

#[test]
fn older_records_do_not_change_the_epochs_of_an_incomplete_seed() {
    let [plain, attached] = [false, true].map(|is_attached| {
        let replica = Replica::for_tests(crate::host::NoHost);
        let loaded = load_into(&replica.keyspace, with_incomplete_seed(is_attached), &options());
        loaded.expect("a seed").report.epochs
    });
    assert_eq!(plain.entry_of(Lsn(210)).map(|entry| entry.epoch), Some(Epoch(5)));
    assert_eq!(attached, plain);
}

#[test]
fn abandoning_an_incomplete_seed_does_not_archive_the_older_records() {
    let (disk, replica) = (with_incomplete_seed(true), Replica::for_tests(crate::host::NoHost));
    let loaded = load_into(&replica.keyspace, disk.clone(), &options()).expect("a seed");
    let (queue, epoch) = (Arc::clone(&replica.log), loaded.report.epoch);
    let mut driver = LogDriver::new(queue, loaded.writer, epoch, Box::new(|_| {}));
    let outcome = crate::storage::wal_tasks::cut(
        Lsn::ZERO,
        true,
        &mut driver,
        &replica,
        &disk,
        &mut options(),
    );
    assert!(matches!(outcome, Ok(crate::storage::wal::Outcome::Reloaded(_))));
    assert!(list_diverged(&disk).expect("a listing").is_empty());
}

#[test]
fn log_is_deleted_only_once_the_move_of_its_slot_is_durable() {
    let mut life = Life::begin(&FaultDisk::new()).expect("an empty disk");
    let log = Arc::clone(&life.replica.log);
    (0..30).for_each(|key| life.put(&[key], &[key; 400]));
    log.set_needed_after(Some(Lsn::ZERO));
    life.save();
    let oldest = trefoil_log::segment_name(trefoil_log::FrameSeq(1));
    life.put(b"acknowledgement", b"");
    log.changes_hold.move_slots(vec![log.appended()], u64::MAX, log.appended());
    log.set_needed_after(None);
    for _ in 0..3 {
        life.turn();
        assert!(life.disk.contents(&oldest).is_some() || log.durable() == log.appended());
    }
    assert_eq!(life.disk.contents(&oldest), None);
}
