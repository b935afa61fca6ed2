//! A node never starts with fewer records than it had, unless an operator has accepted the loss.

use trefoil_log::BootId;

use super::*;
use crate::storage::data_dir::{SavedMembers, save_identity, save_members};

const KEYS: u8 = 60;
const SAVED_KEYS: u8 = 20;

fn begin_in(boot: &str, disk: &FaultDisk) -> Result<Life, StartError> {
    let mut options = options();
    options.log.boot = Some(BootId::of(Some(boot)));
    Life::begin_with(disk, options)
}

fn put_all(life: &mut Life, keys: std::ops::Range<u8>) {
    keys.for_each(|key| life.put(&[key], &[key; 100]));
}

fn keys_of(life: &Life) -> Vec<u8> {
    (0..KEYS).filter(|key| life.get(&[*key]) == Some(vec![*key; 100])).collect()
}

fn new_node() -> (FaultDisk, Life) {
    let disk = FaultDisk::new();
    save_identity(&disk, options().identity).expect("room");
    let life = begin_in("first", &disk).expect("an empty disk");
    (disk, life)
}

/// The disk of a killed node with a snapshot and several segments.
fn killed() -> FaultDisk {
    let (disk, mut life) = new_node();
    put_all(&mut life, 0..SAVED_KEYS);
    life.save();
    put_all(&mut life, SAVED_KEYS..KEYS);
    disk
}

/// Returns the keys that survive, and whether a loss had to be accepted.
fn survivors(disk: &FaultDisk, case: &str) -> (Vec<u8>, bool) {
    let error = match begin_in("first", disk) {
        Ok(life) => return (keys_of(&life), false),
        Err(error) => error,
    };
    assert!(error.is_damage() && error.to_string().contains("log repair"), "{case}: {error}");
    let was_damaged = accept_loss(disk, BootId::of(Some("first"))).expect(case).was_damaged;
    assert_eq!(load_boot(disk).expect(case), was_damaged.then_some(Boot::Doubtful), "{case}");
    let life = begin_in("first", disk).expect(case);
    assert!(life.replica.replication.epoch() > Epoch(1), "{case}");
    (keys_of(&life), was_damaged)
}

#[test]
fn any_loss_is_refused_until_it_is_accepted() {
    let sound = killed();
    let mut refusals = 0;
    for name in sound.list().expect("a listing").iter().filter(|name| *name != "node.id") {
        let size = sound.contents(name).expect("a listed file").len() as u64;
        let mut cases = vec![(copy(&sound, |other| other != name), format!("{name} deleted"))];
        for at in (0..12).map(|step| size * step / 12).filter(|at| *at < size) {
            let [flipped, cut, unreadable] = [(); 3].map(|()| copy(&sound, |_| true));
            unreadable.fail_reads(name, at);
            cases.push((unreadable, format!("{name} unreadable at {at}")));
            flipped.flip_bit(name, at, 2);
            cut.open(name).and_then(|file| file.truncate(at)).expect("a file");
            cases.push((flipped, format!("{name} flipped at {at}")));
            cases.push((cut, format!("{name} cut at {at}")));
        }
        for (disk, case) in cases {
            let (keys, was_refused) = survivors(&disk, &case);
            let least = if was_refused { SAVED_KEYS } else { KEYS };
            assert_eq!(keys, Vec::from_iter(0..least.max(keys.len() as u8)), "{case}");
            refusals += u32::from(was_refused);
        }
    }
    assert!(refusals > 30, "{refusals}");
}

/// Every way to damage a segment or snapshot, at a few offsets.
fn damages(disk: &FaultDisk) -> Vec<(String, &'static str, u64)> {
    let mut names = disk.list().expect("a listing");
    names.retain(|name| name.starts_with("wal-") || name.starts_with("snap-"));
    let mut damages = Vec::new();
    for name in names {
        let size = disk.contents(&name).expect("a listed file").len() as u64;
        for kind in ["unreadable", "flipped", "cut"] {
            damages.extend([0, size / 2, size - 1].map(|at| (name.clone(), kind, at)));
        }
        damages.push((name, "deleted", 0));
    }
    damages
}

#[test]
fn a_repair_makes_any_two_damages_loadable() {
    let (restarted, mut life) = new_node();
    put_all(&mut life, 0..SAVED_KEYS);
    life.save();
    put_all(&mut life, SAVED_KEYS..KEYS);
    life.stop();
    // The last segment then has one frame, in the sector of its header.
    begin_in("first", &restarted).expect("a clean stop");
    for sound in [killed(), restarted] {
        let damages = damages(&sound);
        let pairs = (0..damages.len()).flat_map(|a| (a..damages.len()).map(move |b| [a, b]));
        for pair in pairs.map(|pair| pair.map(|at| &damages[at])) {
            let (disk, case) = (copy(&sound, |_| true), format!("{pair:?}"));
            for (name, kind, at) in pair {
                let Some(bytes) = disk.contents(name).filter(|it| *at < it.len() as u64) else {
                    continue;
                };
                match *kind {
                    "unreadable" => disk.fail_reads(name, *at),
                    "flipped" => disk.flip_bit(name, *at, 2),
                    "cut" => disk.overwrite(name, &bytes[..*at as usize]),
                    _ => disk.delete(name),
                }
            }
            let (keys, was_refused) = survivors(&disk, &case);
            let count = if was_refused { keys.len() as u8 } else { KEYS };
            assert_eq!(keys, Vec::from_iter(0..count), "{case}");
        }
    }
}

#[test]
fn a_clean_stop_does_not_excuse_an_unreadable_later_segment() {
    let (disk, mut life) = new_node();
    put_all(&mut life, 0..2);
    life.stop();
    let mark = disk.contents(LOG_END).expect("a mark");
    put_all(&mut begin_in("first", &disk).expect("a clean stop"), 2..3);
    // A power failure loses the mark's latest version.
    disk.overwrite(LOG_END, &mark);
    let last = disk.list().expect("a listing").into_iter().filter(|it| it.ends_with(".log")).max();
    disk.fail_reads(&last.expect("a segment"), 0);
    assert!(begin_in("second", &disk).is_err_and(|error| error.is_damage()));
    assert!(accept_loss(&disk, BootId::of(Some("second"))).expect("room").was_damaged);
    let life = begin_in("second", &disk).expect("the loss was accepted");
    assert_eq!((keys_of(&life), life.replica.replication.epoch()), (vec![0, 1], Epoch(2)));
}

#[test]
fn a_bad_sector_that_held_zeros_costs_no_record() {
    for saves in [false, true] {
        let (disk, mut life) = new_node();
        life.put(b"zeros", &[0; 2_000]);
        put_all(&mut life, 0..KEYS);
        let first = trefoil_log::segment_name(trefoil_log::FrameSeq(1));
        let name = if saves { life.save() } else { first.clone() };
        let disk = copy(&disk, |name| !saves || name != first);
        let bytes = disk.contents(&name).expect("a file");
        let zeros = bytes.windows(2_000).position(|it| it == [0; 2_000]).expect("the value");
        disk.fail_reads(&name, zeros as u64 + 1_000);
        assert_eq!(survivors(&disk, &name), ((0..KEYS).collect(), false));
    }
}

#[test]
fn damage_before_the_snapshot_costs_no_record() {
    let disk = killed();
    disk.flip_bit(&trefoil_log::segment_name(trefoil_log::FrameSeq(1)), 500, 0);
    assert_eq!(survivors(&disk, "covered"), ((0..KEYS).collect(), true));
}

#[test]
fn a_power_failure_is_not_damage() {
    for seed in 0..20 {
        let disk = killed();
        disk.crash(seed);
        let repaired = accept_loss(&copy(&disk, |_| true), BootId::of(Some("second")));
        assert!(!repaired.expect("a sound disk").was_damaged, "seed {seed}");
        let life = begin_in("second", &disk).expect("only unsynced records are lost");
        assert!(keys_of(&life).len() >= SAVED_KEYS.into());
    }
}

/// Takes a snapshot while more keys are written.
fn save_fuzzy(life: &mut Life) {
    put_all(life, 0..SAVED_KEYS);
    let begun = Snapshot::begin(&life.replica, life.disk.clone());
    let mut snapshot = begun.expect("a healthy disk").expect("no exclusive command");
    put_all(life, SAVED_KEYS..KEYS);
    while !matches!(snapshot.step().expect("a healthy disk"), Step::Done(_)) {
        life.turn();
    }
}

#[test]
fn the_records_of_another_leader_are_never_replaced_by_empty_ones() {
    let (sound, mut life) = new_node();
    let mut epochs = EpochTable::default();
    epochs.push(trefoil_clock::EpochEntry {
        epoch: Epoch(1),
        leader: NodeId(9),
        first_lsn: Lsn(1),
    });
    life.replica.replication.set_epochs(epochs);
    save_fuzzy(&mut life);
    let promoted = copy(&sound, |name| !name.starts_with("wal-"));
    assert_eq!(survivors(&promoted, "promoted"), (Vec::new(), true));
}

#[test]
fn only_a_lone_node_keeps_a_fuzzy_snapshot_without_its_log() {
    let (sound, mut life) = new_node();
    save_fuzzy(&mut life);
    let [lone, leader] = [(); 2].map(|()| copy(&sound, |name| !name.starts_with("wal-")));
    assert!(survivors(&lone, "lone").0.len() >= SAVED_KEYS.into());
    let members = SavedMembers { nodes: vec![NodeId(9)], ..SavedMembers::default() };
    save_members(&leader, &members).expect("room");
    assert_eq!(survivors(&leader, "leader"), (Vec::new(), true));
}
