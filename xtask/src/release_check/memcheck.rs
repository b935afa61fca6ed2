//! Runs the tests of all unsafe code under Valgrind's memcheck, from the ordinary dev build.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::profile::executables;
use crate::workspace::{self, cargo, find_program, output_of};

/// The tests that reach the unsafe code of one crate.
struct Suite {
    /// The crate's folder in crates/.
    name: &'static str,
    /// Cargo's selector for the test executable.
    target: &'static str,
    /// Parts of test names. Each must match a test.
    filters: &'static [&'static str],
}

const SUITES: [Suite; 5] = [
    Suite {
        name: "store",
        target: "--lib",
        filters: &[
            "entry::",
            "index::",
            "keyspace::",
            "apply::",
            "collection::",
            "hyperloglog::",
            "simd::",
            "txn::tests::",
            "txn::detached::",
            "txn::tentative::",
        ],
    },
    Suite {
        name: "script",
        target: "--test=sandbox",
        filters: &["random_", "an_allocation", "ordinary_handlers"],
    },
    Suite {
        name: "node",
        target: "--test=commands",
        filters: &["script", "eviction::", "expiry::"],
    },
    Suite { name: "platform", target: "--lib", filters: &["ack_timeout", "is_measured"] },
    Suite { name: "server", target: "--lib", filters: &["allocator::", "background::"] },
];

/// Valgrind does not see jemalloc's blocks. Only this crate may use it: its unsafe code calls
/// jemalloc itself, and passes stack memory to the kernel.
const USES_JEMALLOC: &str = "server";

const VALGRIND_OPTIONS: [&str; 6] = [
    "--quiet",
    "--error-exitcode=99",
    "--leak-check=full",
    "--show-leak-kinds=definite",
    "--errors-for-leak-kinds=definite",
    // Valgrind runs one thread at a time, and some tests spin until another thread has run.
    "--fair-sched=yes",
];

/// Runs all suites, with this many cases of each property test.
pub(super) fn run(cases: u32) -> Result<()> {
    ensure!(find_program("valgrind").is_some(), "valgrind is not on PATH; install it");
    check_coverage()?;
    let mut failed = Vec::new();
    for suite in &SUITES {
        let package = format!("--package=trefoil-{}", suite.name);
        for tests in
            executables(&mut cargo(&["test", "--locked", "--no-run", &package, suite.target]))?
        {
            suite.check_executable(&tests)?;
            let mut valgrind = Command::new("valgrind");
            valgrind.args(VALGRIND_OPTIONS).arg(tests).arg("--test-threads=1").args(suite.filters);
            valgrind.current_dir(workspace::root().join("crates").join(suite.name));
            if !valgrind.env("PROPTEST_CASES", cases.to_string()).status()?.success() {
                failed.push(workspace::show(&valgrind));
            }
        }
    }
    ensure!(failed.is_empty(), "these runs failed:\n{}", failed.join("\n"));
    Ok(())
}

impl Suite {
    /// Fails if a run would pass without checking what it should.
    fn check_executable(&self, tests: &Path) -> Result<()> {
        let (name, listing) = (self.name, output_of(Command::new(tests).arg("--list"))?);
        for filter in self.filters {
            ensure!(listing.contains(filter), "no test of {name} matches `{filter}`");
        }
        let has_jemalloc =
            Command::new("grep").args(["-qF", "_rjem_sdallocx"]).arg(tests).status()?.success();
        ensure!(
            has_jemalloc == (name == USES_JEMALLOC),
            "only the tests of {USES_JEMALLOC} should link jemalloc; check the allocator of {name}"
        );
        Ok(())
    }
}

/// Fails if a crate has unsafe code but no suite.
fn check_coverage() -> Result<()> {
    let mut grep = Command::new("grep");
    grep.args([
        "-rlE",
        "--include=*.rs",
        r"\bunsafe *(\{|\(|fn |impl\b|trait |extern )",
        "crates",
        "fuzz",
    ]);
    for file in output_of(grep.current_dir(workspace::root()))?.lines() {
        ensure!(
            SUITES.iter().any(|suite| file.starts_with(&format!("crates/{}/", suite.name))),
            "{file} has unsafe code; add its tests to SUITES in {}",
            file!()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_crate_with_unsafe_code_has_a_suite() {
        super::check_coverage().unwrap();
    }
}
