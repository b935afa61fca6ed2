//! The manifest's format, and the allowed changes of the member list.

use trefoil_log::FaultDisk;

use super::*;

const LEADERLESS: &str = "region b regions a=h:1,b=h:2,c=h:3,d= n 2 r quorum w quorum";

/// Starts on `disk` with flags given as `name value name value ...`.
fn start(disk: &FaultDisk, flags: &str) -> Result<Manifest, ManifestError> {
    let settings = Settings::default();
    for pair in flags.split_whitespace().collect::<Vec<_>>().chunks(2) {
        flags::set(&settings, pair[0], pair[1]).expect("a valid flag");
    }
    let manifest = reconcile(disk, &settings, 7, || Ok(None))?;
    manifest.write(disk)?;
    disk.crash(1);
    Ok(manifest)
}

#[test]
fn the_member_list_may_only_grow_retire_or_move() {
    for (list, is_valid) in [
        ("a=x:1,b=x:2,c=x:3,d=", true),
        ("a=,b=h:2,c=h:3,d=", true),
        ("a=h:1,b=h:2,c=h:3,d=,e=h:5", true),
        ("a=h:1,b=h:2,c=h:3", false),
        ("c=h:3,b=h:2,a=h:1,d=", false),
        ("z/a=h:1,b=h:2,c=h:3,d=", false),
        ("a=h:1,b=h:2,c=h:3,d=h:4", false),
    ] {
        let disk = FaultDisk::new();
        let created = start(&disk, LEADERLESS).expect("a new directory");
        assert_eq!(start(&disk, &format!("regions {list}")).is_ok(), is_valid, "{list}");
        let expected = if is_valid { list } else { created.value("regions") };
        assert_eq!(start(&disk, "").expect("as stored").value("regions"), expected);
    }
}

#[test]
fn ordering_all_writes_needs_majorities() {
    for (flags, refusal) in [
        (LEADERLESS, ""),
        ("mode leaderless", ""),
        ("mode leaderless n 3 r 2 w all", ""),
        ("mode leaderless n 5 r 2", "r would be 2"),
        ("mode leaderless w local_quorum", "w would be local_quorum"),
        ("mode leaderless sloppy yes", "sloppy would be yes"),
        ("mode multi-leader region a", "r would be 1"),
        ("region a regions a=h:1,b=h:2", "r would be 1"),
        ("r quorum w quorum", "needs leaderless mode"),
    ] {
        let disk = FaultDisk::new();
        let error = start(&disk, &format!("{flags} ordered-writes all")).err();
        let error = error.map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains(refusal) && error.is_empty() == refusal.is_empty(), "{error}");
        assert_eq!(Manifest::read(&disk).expect("readable").is_some(), refusal.is_empty());
    }
}

#[test]
fn the_default_ordering_is_stored_by_omission() {
    let disk = FaultDisk::new();
    let stored = |flags| start(&disk, flags).expect("valid").values.get("ordered-writes").cloned();
    assert_eq!(stored("mode leaderless ordered-writes auto"), None);
    assert_eq!(stored("ordered-writes conditional").as_deref(), Some("conditional"));
    assert_eq!(stored("").as_deref(), Some("conditional"));
    assert_eq!(stored("ordered-writes auto"), None);
}

#[test]
fn version_1_is_read_and_every_bit_flip_is_detected() {
    let manifest = start(&FaultDisk::new(), LEADERLESS).expect("a new directory");
    let manifest = Manifest { node: Some(NodeId(1)), ..manifest };
    let text = include_str!("manifest-v1.txt");
    assert_eq!(format::decode(text.as_bytes()).expect("valid"), manifest);
    for bit in 0..text.len() * 8 {
        let mut bytes = text.as_bytes().to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(matches!(format::decode(&bytes), Err(ManifestError::Damaged)), "bit {bit}");
    }
}

#[test]
fn a_newer_version_is_refused() {
    let text = format::seal("trefoil-manifest 3\nshard 4");
    assert!(matches!(format::decode(text.as_bytes()), Err(ManifestError::Version(3))));
}

#[test]
fn version_2_is_pinned_and_its_levels_survive_a_restart() {
    let disk = FaultDisk::new();
    let levels = Levels { required: FeatureLevel(3), agreed: FeatureLevel(2) };
    let created = start(&disk, LEADERLESS).expect("a new directory");
    let manifest = Manifest { node: Some(NodeId(1)), levels, ..created };
    assert_eq!(format::encode(&manifest), include_str!("manifest-v2.txt"));
    manifest.write(&disk).expect("a healthy disk");
    assert_eq!(start(&disk, LEADERLESS).expect("as stored"), manifest);
}

#[test]
fn a_stored_degrade_after_is_ignored() {
    let read = |lines: &str| {
        let text = format::seal(&format!("trefoil-manifest 2\nfeature-level 5 5\n{lines}mode x"));
        format::decode(text.as_bytes()).expect("a manifest of release 0.5.0")
    };
    assert_eq!(read("value degrade-after 50\nflag degrade-after 50\n"), read(""));
}

#[test]
fn a_level_above_the_supported_one_is_refused() {
    let text = format::seal("trefoil-manifest 2\nfeature-level 90 3\nsomething new");
    let error = format::decode(text.as_bytes()).expect_err("too new").to_string();
    assert!(error.contains("requires feature level 90, but this release supports only"), "{error}");
    for levels in ["3 4", "3 1", "3", "x 3"] {
        let text = format::seal(&format!("trefoil-manifest 2\nfeature-level {levels}\nmode x"));
        assert!(matches!(format::decode(text.as_bytes()), Err(ManifestError::Damaged)), "{levels}");
    }
}
