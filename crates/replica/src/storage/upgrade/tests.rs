//! The stored level of old directories, and the order of the last step.

use trefoil_clock::{ClusterId, Identity, NodeId};
use trefoil_config::settings::Settings;
use trefoil_log::{FaultDisk, replace_small_file};

use super::*;
use crate::storage::data_dir::{save_generation, save_identity};
use crate::storage::manifest::reconcile;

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
    reconcile(disk, &Settings::default(), 7, || false).expect("a valid directory")
}

#[test]
fn an_old_directory_names_its_peers_until_its_upgrade_is_finished() {
    let disk = old_directory();
    let ports =
        || Vec::from_iter(stored_peers(&disk, &Settings::default()).iter().map(|it| it.port));
    assert_eq!(ports(), [1, 3]);
    assert_eq!(manifest_of(&FaultDisk::new()).levels, manifest_of(&disk).levels);
    assert!(!has_kept_end_mark(&disk, true).expect("readable"));

    finish(disk.clone(), manifest_of(&disk)).expect("room");
    disk.crash(1);
    assert_eq!(manifest_of(&disk).levels, Levels::at(FeatureLevel::PREVIOUS));
    assert!(has_kept_end_mark(&disk, true).expect("readable"));
    assert!(ports().is_empty() && disk.open(REPLICATED).is_err());
}
