//! `cargo xtask tidy`: checks the style rules that can be checked automatically.
//!
//! Each rule is a function from sources to violations, and has a test with a deliberate violation.
//! The rules match text instead of syntax trees. That is fast, needs no dependencies, and is
//! precise enough to catch accidental violations. A violation is printed as `file:line: message`.

mod dead_files;
mod dependencies;
mod features;
mod layers;
mod lengths;
mod mask;
mod merging;
mod packages;
mod platform;
mod profiles;
mod python_imports;
mod source;
mod threads;
mod words;

use std::fmt;

use anyhow::{Result, bail};

use crate::workspace;
use source::Source;

/// A violation of a rule, and its location.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Violation {
    path: String,
    /// The line number, starting at 1.
    line: usize,
    message: String,
}

impl Violation {
    fn new(path: &str, line: usize, message: impl Into<String>) -> Violation {
        Violation { path: path.to_owned(), line, message: message.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.message)
    }
}

/// Checks the repository, and fails if there are any violations.
pub(crate) fn run() -> Result<()> {
    let root = workspace::root();
    let sources = source::load(&root)?;
    let manifests = dependencies::load(&root)?;
    let mut violations = dependencies::check(&manifests);
    violations.extend(features::check(&manifests)?);
    let manifest = std::fs::read_to_string(root.join("Cargo.toml"))?;
    violations.extend(profiles::check(&manifest)?);
    violations.extend(python_imports::check(&root)?);
    violations.extend(packages::check()?);
    violations.extend(check(&sources));
    violations.sort();

    for (path, lines) in lengths::long_files(&sources) {
        println!("{path}: {lines} lines, more than {}: consider a split", lengths::FILE_WARN);
    }
    for violation in &violations {
        println!("{violation}");
    }
    if !violations.is_empty() {
        bail!("tidy: {} violations (xtask/src/tidy explains the rules)", violations.len());
    }
    println!("tidy: {} files, no violations", sources.len());
    Ok(())
}

fn check(sources: &[Source]) -> Vec<Violation> {
    let mut violations = dead_files::check(sources);
    violations.extend(layers::check(sources));
    for source in sources {
        violations.extend(lengths::check(source));
        violations.extend(merging::check(source));
        violations.extend(platform::check(source));
        violations.extend(threads::check(source));
        violations.extend(words::check(source));
        violations.extend(dependencies::check_effects(source));
    }
    violations
}
