//! Any bytes as a DUMP payload with a valid footer: decoding never panics, and a decoded value
//! survives a round trip.

#![cfg_attr(fuzzing, no_main)]

use trefoil_commands::rdb;
use trefoil_fuzz::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let payload = rdb::seal(bytes.to_vec(), rdb::REDIS_7);
    if let Ok(value) = rdb::decode(&payload) {
        assert_eq!(rdb::decode(&rdb::encode(&value)).as_ref(), Ok(&value));
    }
});
