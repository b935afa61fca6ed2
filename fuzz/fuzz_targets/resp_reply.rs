//! Any bytes as a RESP reply: `decode` and `reply_len` must agree on its length.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_wire::resp::client::{decode, reply_len};

fuzz_target!(|data: &[u8]| {
    let measured = reply_len(data);
    if let Ok(Some((_, len))) = decode(data) {
        assert_eq!(measured.map(|reply| reply.map(|(len, _)| len)), Ok(Some(len)));
    }
});
