//! No RDB, AOF or AOF manifest makes its reader panic, hang or report an offset outside the input.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_migrate::files::{parse_manifest, read};

fuzz_target!(|bytes: &[u8]| {
    let _ = parse_manifest(bytes);
    for file in [bytes, &[b"REDIS0011", bytes].concat()] {
        if let Err((offset, _)) = read(file, file.len() as u64, &mut |_, _| Ok(())) {
            assert!(offset <= file.len() as u64);
        }
    }
});
