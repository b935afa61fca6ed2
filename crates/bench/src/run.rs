//! A whole run: plan, preload, measure and report.

use std::io::{IsTerminal, Write, stdout};

use anyhow::bail;

use crate::args::BenchArgs;
use crate::drive::drive;
use crate::plan::Plan;
use crate::preload::preload;
use crate::report::Report;
use crate::table;

/// Runs the benchmark and prints its result. Fails if nothing could be measured, or if the run
/// violates `--expect-hits`. A failed run's report is printed before the error is returned.
pub fn run(args: BenchArgs) -> anyhow::Result<()> {
    let report = measure(&args)?;
    let mut out = stdout().lock();
    if args.json {
        serde_json::to_writer_pretty(&mut out, &report)?;
        writeln!(out)?;
    } else {
        let colours = if out.is_terminal() { table::Style::Colours } else { table::Style::Plain };
        write!(out, "{}", table::render(&report, colours))?;
    }
    out.flush()?;
    match report.failure {
        Some(failure) => bail!("{failure}"),
        None => Ok(()),
    }
}

/// Runs the benchmark and returns its result without printing anything on standard output.
pub fn measure(args: &BenchArgs) -> anyhow::Result<Report> {
    let plan = Plan::from_args(args)?;
    let filled = if plan.preload { Some(preload(&plan)?) } else { None };
    let outcome = if plan.preload_only {
        None
    } else {
        Some(drive("measure", &plan.target, &plan.load, plan.server_pid)?)
    };
    Ok(Report::new(&plan, filled, outcome.as_ref()))
}
