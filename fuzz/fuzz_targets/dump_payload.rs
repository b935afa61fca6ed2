//! Any bytes as a payload of DUMP with a footer that fits: reading never panics, and what is read is written and
//! read again as the same.

#![cfg_attr(fuzzing, no_main)]

use trefoil_commands::rdb;
use trefoil_fuzz::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let payload = rdb::seal(bytes.to_vec(), rdb::REDIS_7);
    if let Ok(value) = rdb::decode(&payload) {
        assert_eq!(rdb::decode(&rdb::encode(&value)).as_ref(), Ok(&value));
    }
});
