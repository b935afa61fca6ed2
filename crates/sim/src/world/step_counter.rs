//! Counts the steps of a world for the budget of the tests, `tests/budget.toml`.

use std::fs::OpenOptions;
use std::io::Write as _;

/// Names the file in which `cargo xtask test` collects its counts.
const COUNTS_VARIABLE: &str = "TEST_TREFOIL_COUNTS";

/// Reports its count under the name of the running test when it is dropped.
#[derive(Default)]
pub(super) struct StepCounter(u64);

impl StepCounter {
    pub(super) fn count(&mut self) {
        self.0 += 1;
    }
}

impl Drop for StepCounter {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os(COUNTS_VARIABLE) else { return };
        let thread = std::thread::current();
        let line = format!("simulated-steps\t{}\t{}\n", thread.name().unwrap_or("sweep"), self.0);
        let file = OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the counts are writable");
    }
}
