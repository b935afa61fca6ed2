//! Reads a test runner's closing lines while its output passes through to the terminal.

use std::fmt;
use std::io::{Read, Write};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::workspace::show;

/// The exit code of pytest when it selects no test.
const PYTEST_NO_TESTS: i32 = 5;

/// The test counts that a runner has reported.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    passed: u64,
    failed: u64,
    skipped: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

impl Tally {
    /// Sums the `test result:` lines: cargo prints one for each test program.
    fn of_cargo_test(output: &str) -> Tally {
        let results = output.lines().filter(|line| line.starts_with("test result:"));
        results.fold(Tally::default(), |sum, line| sum.plus(line, ';'))
    }

    /// Reads pytest's last line.
    fn of_pytest(output: &str) -> Tally {
        let last = output.lines().rev().find(|line| line.starts_with('='));
        Tally::default().plus(last.unwrap_or_default().trim_matches(['=', ' ']), ',')
    }

    /// Reads the closing line that a run of one step prints.
    pub(super) fn of_step(output: &str, step: &str) -> Option<Tally> {
        let counts = output.lines().last()?.strip_prefix(step)?.strip_prefix(':')?;
        Some(Tally::default().plus(counts, ',')).filter(|tally| !tally.is_empty())
    }

    /// The sum of two runs.
    pub(super) fn and(self, other: &Tally) -> Tally {
        Tally {
            passed: self.passed + other.passed,
            failed: self.failed + other.failed,
            skipped: self.skipped + other.skipped,
        }
    }

    /// The sum of several runs, all of which are made even if one fails.
    pub(super) fn sum(results: impl IntoIterator<Item = Result<Tally>>) -> Result<Tally> {
        let (mut sum, mut errors) = (Tally::default(), Vec::new());
        for result in results {
            match result {
                Ok(tally) => sum = sum.and(&tally),
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        Ok(sum)
    }

    /// The number of tests, including those that were skipped.
    pub(super) fn total(&self) -> u64 {
        self.passed + self.failed + self.skipped
    }

    /// Fails if a Rust test was ignored although all must run.
    pub(super) fn check_ignored(self, requires_all: bool) -> Result<Tally> {
        if requires_all && self.skipped > 0 {
            bail!("every test must run, but some are marked #[ignore]: {self}");
        }
        Ok(self)
    }

    /// Whether no test ran.
    fn is_empty(&self) -> bool {
        self.passed + self.failed == 0
    }

    fn plus(mut self, line: &str, separator: char) -> Tally {
        for part in line.split(separator) {
            // Handles both "test result: ok. 12 passed" and "12 passed in 0.31s".
            let words: Vec<&str> = part.split_whitespace().collect();
            for pair in words.windows(2) {
                let Ok(count) = pair[0].parse::<u64>() else { continue };
                match pair[1] {
                    "passed" | "xpassed" => self.passed += count,
                    "failed" | "error" | "errors" => self.failed += count,
                    "skipped" | "ignored" | "xfailed" => self.skipped += count,
                    _ => {}
                }
            }
        }
        self
    }
}

/// Runs `cargo test` or a test executable. An error calls its tests `name`.
pub(super) fn run_cargo_test(command: &mut Command, name: &str) -> Result<Tally> {
    let (status, output) = run_and_read(command)?;
    verdict(name, status, Tally::of_cargo_test(&output))
}

/// Runs pytest.
pub(crate) fn run_pytest(command: &mut Command) -> Result<Tally> {
    let (status, output) = run_and_read(command)?;
    verdict(&show(command), status, Tally::of_pytest(&output))
}

/// Runs pytest on a selection that may be empty.
pub(super) fn run_pytest_if_any(command: &mut Command) -> Result<Tally> {
    let (status, output) = run_and_read(command)?;
    let tally = Tally::of_pytest(&output);
    if !matches!(status.code(), Some(0 | PYTEST_NO_TESTS)) {
        bail!("`{}` failed: {tally}", show(command));
    }
    Ok(tally)
}

/// It is an error if a test runner has failed or run no test.
fn verdict(shown: &str, status: ExitStatus, tally: Tally) -> Result<Tally> {
    if !status.success() {
        bail!("`{shown}` failed: {tally}");
    }
    if tally.is_empty() {
        bail!("`{shown}` ran no test");
    }
    Ok(tally)
}

/// Runs a command and streams its output to ours. Returns its exit status and the whole output.
fn run_and_read(command: &mut Command) -> Result<(ExitStatus, String)> {
    let shown = show(command);
    let mut child = command
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start `{shown}`"))?;
    let mut pipe = child.stdout.take().expect("the output was asked to be a pipe");
    let mut all = Vec::new();
    let mut chunk = [0; 16 * 1024];
    loop {
        let length = pipe.read(&mut chunk).with_context(|| format!("output of `{shown}`"))?;
        if length == 0 {
            break;
        }
        let mut terminal = std::io::stdout().lock();
        terminal.write_all(&chunk[..length])?;
        terminal.flush()?;
        all.extend_from_slice(&chunk[..length]);
    }
    let status = child.wait().with_context(|| format!("waiting for `{shown}`"))?;
    Ok((status, String::from_utf8_lossy(&all).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_all_test_programs_are_summed() {
        let output = "test a ... ok\n\
            test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out\n\
            test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out\n";
        let tally = Tally::of_cargo_test(output);
        assert_eq!(tally, Tally { passed: 5, failed: 1, skipped: 1 });
    }

    #[test]
    fn the_last_line_of_pytest_is_read() {
        let output = "==== test session starts ====\n....\n\
            ==== 1 failed, 12 passed, 2 skipped in 1.25s ====\n";
        let tally = Tally::of_pytest(output);
        assert_eq!(tally.to_string(), "12 passed, 1 failed, 2 skipped");
    }

    #[test]
    fn a_step_reports_its_counts_in_its_last_line() {
        let tally = Tally { passed: 5, failed: 0, skipped: 1 };
        assert_eq!(Tally::of_step(&format!("ok\nclients: {tally}\n"), "clients"), Some(tally));
        assert_eq!(Tally::of_step("tidy: 12 files\n", "tidy"), None);
    }

    #[test]
    fn an_ignored_test_fails_only_if_all_are_required() {
        let tally = |skipped| Tally { passed: 1, failed: 0, skipped };
        assert!(tally(1).check_ignored(true).is_err());
        assert!(tally(1).check_ignored(false).is_ok() && tally(0).check_ignored(true).is_ok());
    }

    #[test]
    fn an_optional_selection_may_be_empty_but_may_not_fail() {
        let run = |script| run_pytest_if_any(Command::new("sh").args(["-c", script]));
        assert!(run("exit 5").is_ok() && run("exit 1").is_err());
    }

    #[test]
    fn a_sum_reports_every_failure() {
        let one = || Ok(Tally { passed: 1, failed: 0, skipped: 0 });
        assert_eq!(Tally::sum([one(), one()]).unwrap().total(), 2);
        let error = Tally::sum([Err(anyhow::anyhow!("a")), one(), Err(anyhow::anyhow!("b"))]);
        assert_eq!(error.unwrap_err().to_string(), "a\nb");
    }

    #[test]
    fn a_run_without_tests_is_empty() {
        assert!(Tally::of_pytest("==== no tests ran in 0.01s ====\n").is_empty());
        assert!(Tally::of_cargo_test("").is_empty());
    }
}
