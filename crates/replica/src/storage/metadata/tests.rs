//! When the copies of the small files are trusted.

use trefoil_clock::FeatureLevel;
use trefoil_cluster::feature_level::Levels;
use trefoil_log::{FaultDisk, replace_small_file};

use super::*;
use crate::storage::data_dir::{ROLE, load_boot, save_generation};
use crate::storage::manifest::ManifestFile;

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
            restore(&disk, |warning| warnings.push(warning)).expect("restored");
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
        restore(&disk, drop).expect("restored");
        protect(&disk);
        assert_eq!(mirror::verified(&disk, ROLE).expect("sound"), Some(role.into()));
    }
}

#[test]
fn files_that_an_older_release_set_aside_do_not_return() {
    let disk = directory(FeatureLevel(3));
    FILES.into_iter().try_for_each(|name| disk.remove(name)).expect("removed");
    restore(&disk, drop).expect("restored");
    assert!(disk.list().expect("listed").is_empty());
}

#[test]
fn a_lost_boot_marker_makes_the_log_doubtful() {
    let disk = directory(FeatureLevel(4));
    for name in disk.list().expect("listed").iter().filter(|name| name.starts_with(BOOT)) {
        disk.flip_bit(name, 0, 0);
    }
    restore(&disk, drop).expect("restored");
    assert_eq!(load_boot(&disk).expect("valid"), Some(Boot::Doubtful));
}
