//! The stored level of old directories, and when the copies of the small files are trusted.

use trefoil_clock::{ClusterId, Identity, NodeId};
use trefoil_config::settings::Settings;
use trefoil_log::{FaultDisk, replace_small_file};

use super::*;
use crate::storage::data_dir::{BOOT, Boot, ROLE, load_boot, save_generation, save_identity};
use crate::storage::manifest::reconcile;
use crate::storage::metadata::{FILES, protect};

/// The directory of member `b` of a static list, as release 0.2.0 left it.
fn old_directory() -> FaultDisk {
    let disk = FaultDisk::new();
    save_identity(&disk, Identity { node: NodeId(1), cluster: ClusterId(2) }).expect("room");
    save_generation(&disk, 5).expect("room");
    let text = include_bytes!("../manifest/manifest-v1.txt");
    replace_small_file(&disk, manifest::FILE, text).expect("room");
    replace_small_file(&disk, REPLICATED, b"").expect("room");
    disk
}

fn manifest_of(disk: &FaultDisk) -> Manifest {
    reconcile(disk, &Settings::default(), 7, || Ok(None)).expect("a valid directory")
}

#[test]
fn an_old_directory_names_its_peers_until_its_upgrade_is_finished() {
    let disk = old_directory();
    let ports = || {
        Vec::from_iter(stored_peers(&disk, &Settings::default()).iter().map(|it| it.address.port))
    };
    assert_eq!(ports(), [1, 3]);
    assert_eq!(manifest_of(&FaultDisk::new()).levels, manifest_of(&disk).levels);
    assert!(!manifest_of(&disk).has_copies_and_end_mark());

    finish(disk.clone(), manifest_of(&disk)).expect("room");
    disk.crash(1);
    assert_eq!(manifest_of(&disk).levels, Levels::at(FeatureLevel::PREVIOUS));
    assert!(ports().is_empty() && disk.open(REPLICATED).is_err());
}

#[test]
fn an_unfinished_upgrade_to_the_previous_release_is_finished() {
    let older = FeatureLevel(FeatureLevel::PREVIOUS.0 - 1);
    for required in [older, FeatureLevel::PREVIOUS] {
        let (disk, mut manifest) = (FaultDisk::new(), Manifest::default());
        manifest.levels = Levels { required, agreed: older };
        let file = finish(disk, manifest).expect("room");
        assert_eq!(file.levels(), Levels::at(FeatureLevel::PREVIOUS));
    }
}

fn directory(level: FeatureLevel) -> FaultDisk {
    let disk = FaultDisk::new();
    for name in FILES {
        mirror::write(&disk, name, b"ours").expect("written");
    }
    save_generation(&disk, 5).expect("written");
    let mut manifest = Manifest::default();
    manifest.levels = Levels { required: level, agreed: level };
    ManifestFile::create(disk.clone(), manifest).expect("written");
    disk
}

#[test]
fn a_damaged_file_is_restored_at_every_level() {
    for level in [FeatureLevel(2), FeatureLevel(4)] {
        for name in FILES {
            let (disk, mut warnings) = (directory(level), Vec::new());
            let before = disk.contents(name);
            disk.flip_bit(name, 0, 0);
            restore_small_files(&disk, |warning| warnings.push(warning)).expect("restored");
            assert_eq!((disk.contents(name), warnings.len()), (before, 1), "{name}");
        }
    }
}

#[test]
fn the_changes_of_an_older_release_stay_if_it_may_have_run() {
    for (level, role) in [(FeatureLevel(3), "theirs"), (FeatureLevel(4), "ours")] {
        let disk = directory(level);
        replace_small_file(&disk, GENERATION, b"generation 6\n").expect("written");
        replace_small_file(&disk, ROLE, b"theirs").expect("written");
        restore_small_files(&disk, drop).expect("restored");
        protect(&disk);
        assert_eq!(mirror::verified(&disk, ROLE).expect("sound"), Some(role.into()));
    }
}

#[test]
fn files_that_an_older_release_set_aside_do_not_return() {
    let disk = directory(FeatureLevel(3));
    FILES.into_iter().try_for_each(|name| disk.remove(name)).expect("removed");
    restore_small_files(&disk, drop).expect("restored");
    assert!(disk.list().expect("listed").is_empty());
}

#[test]
fn a_lost_boot_marker_makes_the_log_doubtful() {
    let disk = directory(FeatureLevel(4));
    for name in disk.list().expect("listed").iter().filter(|name| name.starts_with(BOOT)) {
        disk.flip_bit(name, 0, 0);
    }
    restore_small_files(&disk, drop).expect("restored");
    assert_eq!(load_boot(&disk).expect("valid"), Some(Boot::Doubtful));
}
