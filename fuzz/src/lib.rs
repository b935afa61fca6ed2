//! The entry point of the fuzz targets.
//!
//! Under `cargo xtask release-check` and `cargo fuzz` it is libFuzzer's. In any other build, a
//! target is a program that replays the files named on its command line, so CI compiles the targets
//! without a fuzzer.

#[cfg(fuzzing)]
pub use libfuzzer_sys::fuzz_target;

/// Defines a `main` that runs the body on the contents of each file argument.
#[cfg(not(fuzzing))]
#[macro_export]
macro_rules! fuzz_target {
    (|$data:ident: &[u8]| $body:expr) => {
        fn main() -> std::io::Result<()> {
            let target = |$data: &[u8]| $body;
            for path in std::env::args_os().skip(1) {
                target(&std::fs::read(path)?);
            }
            Ok(())
        }
    };
}
