//! Configuration files: the parser never panics, and never returns more bytes than it was given.

#![cfg_attr(fuzzing, no_main)]

use trefoil_config::syntax::{lines, parse_line};
use trefoil_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    for text in lines(data) {
        if let Ok(Some(line)) = parse_line(text) {
            assert!(!line.words.is_empty() && line.words.concat().len() < text.len());
        }
    }
});
