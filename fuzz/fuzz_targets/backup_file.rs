//! The files of a backup location, their names, AWS profiles, and the restore points.

#![cfg_attr(fuzzing, no_main)]

use trefoil_backup::ProfileSection;
use trefoil_backup::envelope::{open, seal};
use trefoil_backup::keys::Keys;
use trefoil_backup::layout::Segment;
use trefoil_backup::manifest::Manifest;
use trefoil_backup::point::{Target, parse_cutoff, parse_time};
use trefoil_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    for keys in [Keys::default(), Keys::parse(&"7".repeat(64)).expect("the key is valid")] {
        let _ = open(&keys, "name", data.to_vec());
        assert_eq!(open(&keys, "name", seal(&keys, "name", data)).expect("it is intact"), data);
    }
    let _ = Manifest::decode("", data).map(|manifest| manifest.bytes());
    let segment = Segment::parse("000000-000000000000000-000001-000000000000001-1-1");
    let _ = segment.expect("the name is valid").decode("stream", data);
    if let Ok(text) = str::from_utf8(data) {
        let _ = parse_cutoff(text);
        let _ = ProfileSection::parse(&format!("[a]\n{text}"), &["a"]);
        let _ = Keys::parse(text).map(|keys| keys.current_id());
        let _ = (Segment::parse(text), Target::before(text), parse_time(text).map(Target::at_ms));
    }
});
