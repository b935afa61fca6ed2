//! Checks for the tools that a test run needs but does not install, and names all missing ones at
//! once.

use std::process::Command;

use anyhow::{Result, bail};

use crate::workspace::output_of;

/// A command that succeeds if a tool is usable, and how to get the tool.
type Prerequisite = (&'static [&'static str], &'static str);

const PREREQUISITES: &[Prerequisite] = &[
    (&["cc", "--version"], "a C compiler (Debian: build-essential)"),
    (&["make", "--version"], "make"),
    (&["bash", "--version"], "bash"),
    (&["tar", "--version"], "tar"),
    (&["gzip", "--version"], "gzip"),
    (&["cargo", "fmt", "--version"], "rustfmt: rustup component add rustfmt"),
    (
        &["python3", "-c", "import ensurepip, sys; assert sys.version_info >= (3, 11)"],
        "Python 3.11 or newer with venv (Debian: python3-venv)",
    ),
];

/// Checks the tools of every tier.
pub(super) fn check() -> Result<()> {
    require(PREREQUISITES)
}

pub(super) fn check_clippy() -> Result<()> {
    require(&[(&["cargo", "clippy", "--version"], "clippy: rustup component add clippy")])
}

fn require(prerequisites: &[Prerequisite]) -> Result<()> {
    let missing = missing(prerequisites);
    if !missing.is_empty() {
        bail!("missing prerequisites:\n  {}", missing.join("\n  "));
    }
    Ok(())
}

fn missing(prerequisites: &[Prerequisite]) -> Vec<&'static str> {
    let fails = |words: &[&str]| output_of(Command::new(words[0]).args(&words[1..])).is_err();
    prerequisites.iter().filter(|(probe, _)| fails(probe)).map(|(_, remedy)| *remedy).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn absent_and_failing_tools_are_all_reported() {
        let tools: &[super::Prerequisite] =
            &[(&["no-such-tool"], "absent"), (&["true"], "fine"), (&["false"], "failing")];
        assert_eq!(super::missing(tools), ["absent", "failing"]);
    }
}
