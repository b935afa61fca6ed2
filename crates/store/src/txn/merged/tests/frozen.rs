//! Logs that earlier releases wrote, without notes that a writer adds today.
//!
//! Such records are in users' files, and may not have reached the other regions yet. No current
//! writer can reproduce them, so these bytes must never change.

use super::*;

/// The logs of regions that stopped before they had converged. A record has its region, its
/// timestamp and its effects.
pub(super) type Logs = &'static [(usize, u64, &'static [u8])];

/// Regions that have recovered from `logs`.
pub(super) fn reopen(logs: Logs) -> Vec<Region> {
    let mut regions = regions();
    logs.iter().for_each(|&(at, hlc, effects)| regions[at].recover(Hlc(hlc), effects));
    regions
}

impl Region {
    /// Replays the next record of this region's own log.
    pub(super) fn recover(&mut self, hlc: Hlc, effects: &[u8]) {
        let last = self.keyspace.sequencer().last();
        assert!(last.hlc < hlc, "timestamps rise within a log");
        let stamp = Stamp { lsn: Lsn(last.lsn.0 + 1), hlc };
        follow(&self.keyspace, stamp, effects);
        self.publish_record(stamp, effects.to_vec());
    }
}

/// Region 0 pushes `a` and `b` to `k`, and pops `a` without a claim.
pub(super) const POP_WITHOUT_CLAIM: Logs = &[
    (
        0,
        65_536_000_000,
        b"\x0f\0\x01\x01k\x0f\x02\0\x0c\x0a\x80\0\0\x0fB@\0\0\0\0a\x0e\0\x01\x01k\x0e\x01\x0c\
          \x0a\x80\0\0\x0fB@\0\0\0\x01b",
    ),
    (0, 65_536_000_001, b"\x0e\0\x01\x01k\x0c\x09\x0a\x80\0\0\x0fB@\0\0\0\0"),
];

/// Region 0 adds 1 to `k`. Region 1 logs that in the long form, although the result equals the
/// remote effects, and adds 2.
pub(super) const LONG_FORM: Logs = &[
    (
        0,
        65_536_000_000,
        b"\x11\0\x02\x01k\x01\0\x39\0\0\0@B\x0f\0\0\0\0\0@B\x0f\0\0\0\0\0\x8a]xEc\x01\0\0\0\0\0\
          \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x10\0\x01k\x011",
    ),
    (
        1,
        65_536_000_001,
        b"\x12\0\x80\x80\x80\x92\xf4\x01\0\x09\0\0\0@B\x0f\0\0\0G\x11\0\x02\x01k\x01\0\x39\0\0\0\
          @B\x0f\0\0\0\0\0@B\x0f\0\0\0\0\0\x8a]xEc\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
          \0\0\0\0\0\0\0\0\0\0\0\x10\0\x01k\x011\x10\0\x01k\x011",
    ),
    (
        1,
        65_536_000_002,
        b"\x11\0\x02\x01k\x01\0\x39\x01\x02\0@B\x0f\0\0\0\x02\0@B\x0f\0\0\0\0\0\x14\xbb\xf0\x8a\
          \xc6\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\x01k\
          \x013",
    ),
];

/// Regions 0 and 1 have a hash `k\0` and a number `k\x01` with deadlines. The hash's field 0 is 5,
/// with its own deadline, and the number is 5. Region 0 adds 2 to both without keeping any
/// deadline, while region 1 deletes both keys.
pub(super) const NO_KEPT_DEADLINES: Logs = &[
    (
        0,
        65_536_000_000,
        b"\x0f\0\x03\x02k\0\x08\x07\xca\x84=\x01\0\x015\x0e\0\x03\x02k\0\x05\x06\x01\x01\x011\
          \x05\0\x88\x86=\x02k\0",
    ),
    (0, 65_536_000_001, b"\x10\0\x02k\x01\x015\x05\0\xca\x84=\x02k\x01"),
    (
        0,
        65_536_000_002,
        b"\x11\0\x02\x02k\0\x02\x03\0\x39\0\x02\0@B\x0f\0\0\0\x02\0@B\x0f\0\0\0\0\0\x14\xbb\xf0\
          \x8a\xc6\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x0e\0\x03\
          \x02k\0\x08\x07\xca\x84=\x01\0\x017",
    ),
    (
        0,
        65_536_000_003,
        b"\x11\0\x02\x02k\x01\x01\0\x39\0\x03\0@B\x0f\0\0\0\x03\0@B\x0f\0\0\0\0\0\x14\xbb\xf0\
          \x8a\xc6\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x0b\0\x01\
          \xca\x84=\x02k\x01\x017",
    ),
    (
        1,
        65_536_000_001,
        b"\x12\0\x80\x80\x80\x92\xf4\x01\0\x09\0\0\0@B\x0f\0\0\0#\x0f\0\x03\x02k\0\x08\x07\xca\
          \x84=\x01\0\x015\x0e\0\x03\x02k\0\x05\x06\x01\x01\x011\x05\0\x88\x86=\x02k\0\x0f\0\x03\
          \x02k\0\x08\x07\xca\x84=\x01\0\x015\x0e\0\x03\x02k\0\x05\x06\x01\x01\x011\x05\0\x88\
          \x86=\x02k\0",
    ),
    (
        1,
        65_536_000_002,
        b"\x12\0\x81\x80\x80\x92\xf4\x01\0\x09\0\x01\0@B\x0f\0\0\0\x0f\x10\0\x02k\x01\x015\x05\0\
          \xca\x84=\x02k\x01\x10\0\x02k\x01\x015\x05\0\xca\x84=\x02k\x01",
    ),
    (1, 65_536_000_003, b"\x02\0\x02k\0"),
    (1, 65_536_000_004, b"\x02\0\x02k\x01"),
];

/// Regions 0 and 1 have `k` with a deadline. Region 1 removes the deadline, while region 0 deletes
/// the expired key without noting that a renewal may reverse that.
pub(super) const FINAL_EXPIRY: Logs = &[
    (0, 65_536_000_000, b"\x10\0\x01k\x017\x05\0\xca\x84=\x01k"),
    (0, 65_537_310_720, b"\x03\0\x01k"),
    (
        1,
        65_536_000_001,
        b"\x12\0\x80\x80\x80\x92\xf4\x01\0\x09\0\0\0@B\x0f\0\0\0\x0d\x10\0\x01k\x017\x05\0\xca\
          \x84=\x01k\x10\0\x01k\x017\x05\0\xca\x84=\x01k",
    ),
    (1, 65_536_000_002, b"\x06\0\x01k"),
];

/// Region 0 sets `k\0` to a document that has no stored digest. Regions 0 and 1 each append 1 to
/// its array `a`.
pub(super) const JSON_WITHOUT_DIGEST: Logs = &[
    (
        0,
        65_536_000_000,
        b"\x0f\0\x07\x02k\0\"\x06\x01\0\x1e\0\0{\"b\":[{\"x\":1,\"y\":2}],\"a\":[]}",
    ),
    (
        0,
        65_536_000_001,
        b"\x0e\0\x07\x02k\0\"\x06\x1c\x03S\xb8Q\"!\xe7k\xd1\x01a\x04\x0e\0\0\0\0\x80\0\0\x0fB@\0\
          \x01\0\0\0\x03\0\0\x31",
    ),
    (
        1,
        65_536_000_001,
        b"\x12\0\x80\x80\x80\x92\xf4\x01\0\x09\0\0\0@B\x0f\0\0\0)\x0f\0\x07\x02k\0\"\x06\x01\0\
          \x1e\0\0{\"b\":[{\"x\":1,\"y\":2}],\"a\":[]}\x0f\0\x07\x02k\0\"\x06\x01\0\x1e\0\0{\"b\
          \":[{\"x\":1,\"y\":2}],\"a\":[]}",
    ),
    (
        1,
        65_536_000_002,
        b"\x0e\0\x07\x02k\0\"\x06\x1c\x03S\xb8Q\"!\xe7k\xd1\x01a\x04\x0e\0\0\0\0\x80\0\0\x0fB@\0\
          \x02\x01\0\0\x03\0\0\x31",
    ),
];

/// Regions 0 and 1 have `aaa` in `k\0`. Region 0 makes the first byte `x`, and region 1 later makes
/// the last byte `z`. Neither logs a patch.
pub(super) const BITS_WITHOUT_PATCH: Logs = &[
    (0, 65_536_000_000, b"\x10\0\x02k\0\x03aaa"),
    (0, 65_536_000_001, b"\x11\0\x01\x02k\0\x01\0\0\x0b\0\x02\x02k\0\x03xaa"),
    (
        1,
        65_536_000_001,
        b"*\0\x80\x80\x80\x92\xf4\x01\0\x09\0\0\0@B\x0f\0\0\0\x09\x10\0\x02k\0\x03aaa",
    ),
    (1, 65_536_065_536, b"\x11\0\x01\x02k\0\x01\0\0\x0b\0\x02\x02k\0\x03aaz"),
];
