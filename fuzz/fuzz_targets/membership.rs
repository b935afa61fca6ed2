//! Membership messages, feature level reports and the `members` file: decoding never panics, and
//! what decodes round-trips.

#![cfg_attr(fuzzing, no_main)]

use trefoil_cluster::feature_level::Report;
use trefoil_fuzz::fuzz_target;
use trefoil_membership::{Message, Stored};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(stored) = Stored::decode(bytes) {
        assert_eq!(Stored::decode(&stored.encode()), Ok(stored));
    }
    if let Some(report) = Report::decode(bytes) {
        assert_eq!(Report::decode(&report.encode()), Some(report));
    }
    let Some(message) = Message::decode(bytes) else { return };
    if let Message::Table(table) = &message {
        let _ = (table.progress(), table.find("a"));
        let stored = Stored::of_joiner((**table).clone());
        assert_eq!(Stored::decode(&stored.encode()), Ok(stored));
    }
    assert_eq!(Message::decode(&message.encode()), Some(message));
});
