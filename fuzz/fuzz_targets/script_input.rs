//! Any bytes as Lua source, as input to cjson, cmsgpack and struct, and as a FUNCTION DUMP payload.

#![cfg_attr(fuzzing, no_main)]

#[path = "../../crates/script/tests/fixture/mod.rs"]
mod fixture;

use std::cell::RefCell;

use trefoil_commands::rdb;
use trefoil_fuzz::fuzz_target;
use trefoil_script::Engine;

thread_local! {
    static ENGINE: RefCell<Engine> = RefCell::new(fixture::engine());
}

fuzz_target!(|bytes: &[u8]| {
    ENGINE.with_borrow_mut(|engine| {
        fixture::check_source(engine, bytes);
        fixture::check_codecs(engine, bytes);
    });
    let payload = rdb::seal(bytes.to_vec(), rdb::REDIS_7);
    if let Ok(sources) = rdb::decode_libraries(&payload) {
        let encoded = rdb::encode_libraries(sources.iter().map(|source| &**source));
        assert_eq!(rdb::decode_libraries(&encoded).as_ref(), Ok(&sources));
    }
});
