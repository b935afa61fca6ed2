//! `cargo xtask bench`: compares Trefoil with Valkey, Redis and memcached.
//!
//! `sections` runs the workloads, one `round` at a time, and adds samples to the `record` of the
//! run. `report`, `plot` and `page` read only that record, so docs/BENCHMARKS.md can be rendered
//! again from the saved samples. The page's prose is in BENCHMARKS.md.in.

mod connection;
mod cores;
pub(crate) mod figures;
mod load;
mod machine;
mod page;
mod plan;
mod plot;
mod process;
mod record;
mod report;
mod round;
mod sections;
mod servers;
mod tools;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use xtask::terminal::warn;
use xtask::workspace;

use crate::wait::{install_signal_handlers, rest};
use machine::Meter;
use plan::Plan;
use record::{Record, Step};
use round::Round;

pub(crate) use plan::Options;

/// Runs the benchmarks and prints the results. A full run rewrites docs/BENCHMARKS.md.
pub(crate) fn run(options: &Options) -> Result<()> {
    let folder = workspace::root().join("target/bench");
    fs::create_dir_all(&folder)?;
    if let Some(path) = &options.render {
        let record = Record::read(path)?;
        report::print(&record);
        return write_page(&record, record.setup.is_full, &folder);
    }

    let lock = File::create(folder.join("lock"))?;
    lock.try_lock().context("another `cargo xtask bench` is running in this checkout")?;
    let plan = Plan::new(options, folder.join("data"))?;
    let mut record = Record::new(&plan, options)?;
    // A mistake in the template should show now, and not after the measurements.
    page::render(&record)?;
    install_signal_handlers()?;
    let samples = folder.join(format!("samples-{}.json", record.setup.started.replace(':', "")));
    let outcome = measure(&plan, &mut record, &samples);
    report::print(&record);
    println!("\nall samples: {}", samples.display());
    clear(&plan.scratch)?;
    outcome?;

    record.setup.is_full = options.is_full();
    record.write(&samples)?;
    write_page(&record, record.setup.is_full && record.for_page().failures.is_empty(), &folder)?;
    if !record.failures.is_empty() {
        bail!(
            "{} samples failed, for the reasons above. `cargo xtask bench --render {}` writes the \
             page without them",
            record.failures.len(),
            samples.display()
        );
    }
    Ok(())
}

/// Runs every section once per round, so that a section's spread covers the whole run.
fn measure(plan: &Plan, record: &mut Record, samples: &Path) -> Result<()> {
    // Otherwise the kernel would write out the files of a recent build during the first samples.
    rustix::fs::sync();
    let meter = Meter::start()?;
    rest(Duration::from_secs(1))?;
    let others = meter.stop()?.other_cores;
    if others > machine::BUSY_CORES {
        warn(&format!("other processes are using {others:.2} cores; the page will say so"));
    }
    let rounds = plan.sections.iter().map(|section| plan.rounds(*section)).max().unwrap_or(0);
    for number in 1..=rounds {
        for &section in plan.sections.iter().filter(|section| number <= plan.rounds(**section)) {
            clear(&plan.scratch)?;
            let meter = Meter::start()?;
            section.measure(&mut Round::new(plan, section, number, record));
            let usage = meter.stop()?;
            println!(
                "{section}, round {number} of {}: {:.0} s; other processes used {:.2} cores",
                plan.rounds(section),
                usage.seconds,
                usage.other_cores
            );
            record.steps.push(Step { section, round: number, usage });
            record.write(samples)?;
            rest(Duration::ZERO)?;
        }
    }
    Ok(())
}

/// Writes the page, its plots and its samples into docs/, or else as a draft into `drafts`.
fn write_page(record: &Record, is_published: bool, drafts: &Path) -> Result<()> {
    let folder: PathBuf = if is_published { workspace::root().join("docs") } else { drafts.into() };
    let record = record.for_page();
    let page = page::render(&record)?;
    let assets = folder.join(page::ASSETS);
    clear(&assets)?;
    fs::create_dir_all(&assets)?;
    for (name, svg) in &page.plots {
        fs::write(assets.join(name), svg)?;
    }
    record.write(&assets.join("samples.json"))?;
    let path = folder.join("BENCHMARKS.md");
    fs::write(&path, page.text).with_context(|| format!("cannot write {}", path.display()))?;
    println!("wrote {}", path.display());
    Ok(())
}

fn clear(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)
            .with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    Ok(())
}
