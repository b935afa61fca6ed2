//! Stream payloads of DUMP: reading never panics, and an accepted stream survives a round trip.
//!
//! The input is wrapped in a well-formed listpack, so that the fuzzer reaches entries and groups
//! without guessing lengths.

#![cfg_attr(fuzzing, no_main)]

use trefoil_commands::rdb;
use trefoil_fuzz::fuzz_target;

/// The stream formats of Redis 5.0, 7.0 and 7.2.
const FORMS: [u8; 3] = [15, 19, 21];

fuzz_target!(|bytes: &[u8]| {
    let [form, words, rest @ ..] = bytes else { return };
    let Some((words, rest)) = rest.split_at_checked(usize::from(*words)) else { return };
    let mut body = vec![FORMS[usize::from(form % 3)], u8::from(!words.is_empty())];
    if !words.is_empty() {
        let len = 2 * words.len() as u32 + 7;
        body.push(16);
        body.extend([0; 16]);
        body.push(0x80);
        body.extend(len.to_be_bytes());
        body.extend(len.to_le_bytes());
        body.extend((words.len() as u16).to_le_bytes());
        // Small integers, each followed by its length.
        body.extend(words.iter().flat_map(|word| [word % 8, 1]));
        body.push(0xff);
    }
    body.extend(rest);
    let payload = rdb::seal(body, rdb::REDIS_7);
    if let Ok(value) = rdb::decode(&payload) {
        assert_eq!(rdb::decode(&rdb::encode(&value)).as_ref(), Ok(&value));
    }
});
