//! What the tests of a tier have used, compared with tests/budget.toml.
//!
//! Test processes append lines of `KIND<tab>TEST<tab>AMOUNT` to the file that [`COUNTS_VARIABLE`]
//! names: see tests/clients/harness/counts.py and `World` in the simulator.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write as _;

use anyhow::{Context, Result};

use super::tiers::Part;
use crate::budget::{Budget, COUNTS_VARIABLE, Count};
use crate::profile::{Profile, REPORT_ARTIFACTS, artifacts};
use crate::workspace::output_of;

/// The kinds that have a ceiling in each tier.
const LIMITED: [&str; 4] = ["rust-tests", "client-tests", "servers", "simulated-steps"];
/// The kinds that depend on the machine, and so are only reported.
const TIMES: [(&str, &str); 2] = [("cpu-ms", "CPU time"), ("wall-ms", "wall time")];

/// Adds to a count of the current run, if that keeps counts.
pub(super) fn record(kind: &str, contributor: &str, amount: u64) -> Result<()> {
    let Some(path) = std::env::var_os(COUNTS_VARIABLE) else { return Ok(()) };
    let line = format!("{kind}\t{contributor}\t{amount}\n");
    Ok(OpenOptions::new().append(true).open(path)?.write_all(line.as_bytes())?)
}

fn parse(text: &str) -> Result<BTreeMap<&str, Count>> {
    let mut counts: BTreeMap<_, Count> = BTreeMap::new();
    for line in text.lines() {
        let fields = line.split_once('\t').and_then(|(kind, rest)| {
            let (contributor, amount) = rest.rsplit_once('\t')?;
            Some((kind, contributor, amount.parse().ok()?))
        });
        let (kind, contributor, amount) = fields.with_context(|| format!("bad count: {line}"))?;
        counts.entry(kind).or_default().add(contributor, amount);
    }
    Ok(counts)
}

/// Lists the costliest tests of a run, and fails if its counts exceed their ceilings.
pub(super) fn check(part: Part, text: &str) -> Result<()> {
    let (mut counts, mut budget) = (parse(text)?, Budget::load()?);
    for (kind, title) in TIMES {
        if let Some(count) = counts.get(kind) {
            println!("The costliest tests by {title}, in milliseconds:{}", count.largest());
        }
    }
    if part == Part::Changed {
        return Ok(());
    }
    // The slices share their ceilings, which keeps them about equal.
    let is_slice = matches!(part, Part::Slice(_));
    let table = if is_slice { "slice".to_owned() } else { part.to_string() };
    for kind in LIMITED {
        budget.check_total(&format!("{table}.{kind}"), counts.entry(kind).or_default())?;
    }
    if !is_slice {
        let mut tests = counts["servers"].parts();
        tests.try_for_each(|test| budget.check_part(&format!("{part}.servers-per-test"), test))?;
    }
    budget.finish()
}

/// Builds the server as `cargo run` does, and compares the sizes of our libraries with their
/// ceilings. A library's size is a close measure of the time that it takes to compile.
pub(super) fn check_library_sizes() -> Result<()> {
    let mut kilobytes = Count::default();
    for artifact in artifacts(Profile::Dev.cargo("build").arg(REPORT_ARTIFACTS))? {
        let name = artifact["target"]["name"].as_str().and_then(|it| it.strip_prefix("trefoil_"));
        let files = artifact["filenames"].as_array().into_iter().flatten();
        let library = files.filter_map(|it| it.as_str()).find(|it| it.ends_with(".rlib"));
        if let Some((name, library)) = name.zip(library) {
            kilobytes.add(name, std::fs::metadata(library)?.len() / 1_000);
        }
    }
    let mut budget = Budget::load()?;
    let compiler = output_of(std::process::Command::new("rustc").arg("-vV"))?;
    let expected = budget.get("libraries.compiler")?.as_array().cloned().unwrap_or_default();
    let expected = Vec::from_iter(expected.iter().filter_map(toml::Value::as_str));
    let is_customized =
        |name: &str| name.starts_with("CARGO_PROFILE_DEV_") || name.ends_with("RUSTFLAGS");
    if !expected.iter().all(|line| compiler.contains(line))
        || std::env::vars_os().any(|(name, _)| is_customized(&name.to_string_lossy()))
    {
        let needs = expected.join(", ");
        println!("NOT RUN: library sizes, 1 test. Build with the default flags and {needs}.");
        return Ok(());
    }
    budget.check_total("libraries.total", &kilobytes)?;
    for library in kilobytes.parts() {
        budget.check_part(&format!("libraries.each.{}", library.0), library)?;
    }
    budget.finish()
}

#[cfg(test)]
mod tests {
    #[test]
    fn lines_are_summed_by_kind_and_test() {
        let counts = super::parse("servers\ta\t1\nsteps\ta\t5\nservers\ta\t2\nservers\tb[\t]\t1\n");
        let counts = counts.unwrap();
        assert_eq!(Vec::from_iter(counts["servers"].parts()), [("a", 3), ("b[\t]", 1)]);
        assert!(super::parse("servers\ta\n").is_err());
    }
}
