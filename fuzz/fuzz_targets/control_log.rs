//! The control log. The input is decoded as the records of a batch, and is then opened as a whole
//! log, as the tail of a valid log, and as corruptions of a valid log. A log that opens once must
//! open again with the same contents.

#![cfg_attr(fuzzing, no_main)]

use trefoil_clock::NodeId;
use trefoil_fuzz::fuzz_target;
use trefoil_log::control::{
    CONTROL_LOG, CONTROL_LOG_COPY, ControlLog, ControlLogError, ControlLogOptions, ControlRecord,
    Mirrored, Recovered, decode_records, encode_records,
};
use trefoil_log::{Disk, DiskFile, FaultDisk, mirror, replace_small_file, write_all_at};

const NODE: NodeId = NodeId(1);
const OPTIONS: ControlLogOptions = ControlLogOptions { rewrite_bytes: 512, preallocate_bytes: 256 };

fn open(disk: &FaultDisk) -> Result<(ControlLog<FaultDisk>, Recovered), ControlLogError> {
    ControlLog::open(disk, NODE, OPTIONS)
}

fn as_file(bytes: &[u8]) {
    let disk = FaultDisk::new();
    let file = disk.create(CONTROL_LOG).expect("created");
    write_all_at(&file, bytes, 0).expect("written");
    file.sync_data().expect("synced");
    let Ok((mut log, first)) = open(&disk) else { return };
    let again = open(&disk).expect("what opens opens again").1;
    assert_eq!(
        (&first.hard, &first.snapshot, &first.entries),
        (&again.hard, &again.snapshot, &again.entries)
    );
    assert_eq!(again.torn_bytes, 0);
    log.write(&[ControlRecord::Hard(b"vote".to_vec())]).expect("written");
    let last = open(&disk).expect("opened").1;
    assert_eq!((last.hard.as_deref(), last.entries), (Some(&b"vote"[..]), first.entries));
}

/// Writes the decoded records, skipping those that are out of order. The log must then reopen.
fn as_records(bytes: &[u8]) {
    let Some(records) = decode_records(bytes) else { return };
    let mut again = Vec::new();
    encode_records(&records, &mut again);
    assert_eq!(again, bytes);
    let disk = FaultDisk::new();
    let mut log = open(&disk).expect("created").0;
    for record in &records {
        match log.write(std::slice::from_ref(record)) {
            Ok(()) | Err(ControlLogError::SequenceError(_)) => {}
            Err(other) => panic!("{other}"),
        }
    }
    open(&disk).expect("opened");
}

fn good() -> (Vec<u8>, usize) {
    let disk = FaultDisk::new();
    let mut log = open(&disk).expect("created").0;
    let entry = |index| ControlRecord::Entry { index, bytes: vec![7; 20] };
    log.write(&[ControlRecord::Hard(vec![1; 9]), entry(1), entry(2)]).expect("written");
    log.write(&[ControlRecord::Snapshot { index: 1, keep_from: 2, bytes: vec![2; 9] }])
        .expect("written");
    let used = log.used_bytes() as usize;
    (disk.contents(CONTROL_LOG).expect("there"), used)
}

/// Restores the bytes as a log beside a good copy, and parses them as the name of a copy.
fn beside_copy(bytes: &[u8]) {
    let name = String::from_utf8_lossy(bytes);
    assert!(name.starts_with(mirror::original(&name)));
    let disk = FaultDisk::new();
    replace_small_file(&disk, CONTROL_LOG, bytes).expect("written");
    replace_small_file(&disk, CONTROL_LOG_COPY, &good().0).expect("written");
    if Mirrored(disk.clone()).restore(NODE).is_ok() {
        assert_eq!(disk.contents(CONTROL_LOG), disk.contents(CONTROL_LOG_COPY));
        open(&disk).expect("a restored log opens");
    }
}

fuzz_target!(|data: &[u8]| {
    as_records(data);
    as_file(data);
    beside_copy(data);
    let (mut bytes, used) = good();
    as_file(&[&bytes[..used], data].concat());
    for change in data.as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([change[0], change[1]])) % bytes.len();
        bytes[at] ^= change[2];
    }
    as_file(&bytes);
    beside_copy(&bytes);
});
