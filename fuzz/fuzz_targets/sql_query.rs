//! Queries of the SQL endpoint: the lexer and the translator never panic, and errors stay short.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let Ok(sql) = std::str::from_utf8(bytes) else { return };
    if let Err(message) = trefoil_sql::check_syntax(sql) {
        assert!(message.len() < 1_000 && !message.contains('\0'));
    }
});
