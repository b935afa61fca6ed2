//! Any bytes as a cursor of the changes feed, or as another node's request for a part of one:
//! decoding never panics, and what it accepts is encoded in a form that decodes to the same.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_replica::feed::change_slots::Cursor;
use trefoil_replica::feed::changes::Request;

fuzz_target!(|bytes: &[u8]| {
    if let Some(cursor) = Cursor::decode(bytes) {
        assert_eq!(Cursor::decode(cursor.encode().as_bytes()), Some(cursor));
    }
    // A request has the fields of a cursor without its checksum.
    if let Some(encoded) = Request::decode(bytes).map(|request| request.encode()) {
        assert_eq!(Request::decode(&encoded).map(|request| request.encode()), Some(encoded));
    }
});
