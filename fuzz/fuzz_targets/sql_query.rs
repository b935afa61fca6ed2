//! Queries of the SQL endpoint: the lexer and the translator never panic, and errors stay short.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|sql: &str| {
    if let Err(message) = trefoil_sql::check_syntax(sql) {
        assert!(message.len() < 1_000 && !message.contains('\0'));
    }
});
