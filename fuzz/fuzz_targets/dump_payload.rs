//! Any bytes as a DUMP payload with a valid footer: decoding never panics, and a decoded value
//! survives a round trip. The same holds for a payload of MIGRATION.DUMP.

#![cfg_attr(fuzzing, no_main)]

use trefoil_commands::rdb;
use trefoil_fuzz::fuzz_target;

const MIGRATION_HEADER_LEN: usize = 14;

fuzz_target!(|bytes: &[u8]| {
    let payload = rdb::seal(bytes.to_vec(), rdb::REDIS_7);
    if let Ok(value) = rdb::decode(&payload) {
        assert_eq!(rdb::decode(&rdb::encode(&value)).as_ref(), Ok(&value));
    }
    let (header, value) = bytes.split_at(bytes.len().min(MIGRATION_HEADER_LEN));
    let payload = [header.to_vec(), rdb::seal(value.to_vec(), rdb::REDIS_7)].concat();
    if let Some(copy) = rdb::KeyCopy::decode(&payload) {
        assert_eq!(rdb::KeyCopy::decode(&copy.encode()).map(|it| it.digest()), Some(copy.digest()));
    }
});
