//! `cargo xtask bench`: compares Trefoil with Valkey, Redis, kevy and memcached.
//!
//! `sections` runs the workloads, one `round` at a time, and adds samples to the `record` of the
//! run. `report`, `plot` and `page` read only such records, so docs/BENCHMARKS.md can be rendered
//! again from the saved samples. The page's prose is in BENCHMARKS.md.in.

mod callgrind;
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
mod sockets;
mod tools;

use std::fs::{self, File};
use std::path::Path;
use std::slice;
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

/// Runs the benchmarks and prints the results. A full run replaces its sections in
/// docs/BENCHMARKS.md.
pub(crate) fn run(options: &Options) -> Result<()> {
    let folder = workspace::root().join("target/bench");
    fs::create_dir_all(&folder)?;
    if let Some(path) = &options.render {
        let records = record::read(path)?;
        records.iter().for_each(report::print);
        return write_page(&records, &folder);
    }

    let lock = File::create(folder.join("lock"))?;
    lock.try_lock().context("another `cargo xtask bench` is running in this checkout")?;
    let plan = Plan::new(options, folder.join("data"))?;
    let mut record = Record::new(&plan, options)?;
    // A mistake in the template or the published samples should show before the measurements.
    page::render(&published()?)?;
    if !options.is_full() {
        println!("this run writes a draft, and leaves docs/BENCHMARKS.md unchanged");
    }
    install_signal_handlers()?;
    process::raise_open_files_limit()?;
    let samples = folder.join(format!("samples-{}.json", record.setup.started.replace(':', "")));
    let outcome = measure(&plan, &mut record, &samples);
    report::print(&record);
    println!("\nall samples: {}", samples.display());
    if let Some(tables) = report::before_and_after(&record) {
        let path = samples.with_extension("md");
        fs::write(&path, tables)?;
        println!("before and after: {}", path.display());
    }
    clear(&plan.scratch)?;
    outcome?;

    record.setup.is_full = options.is_full();
    record::write(slice::from_ref(&record), &samples)?;
    let mut complete = record.for_page();
    let failed: Vec<_> = complete.failures.iter().map(|failure| failure.section).collect();
    complete.retain(|section| !failed.contains(&section));
    write_page(&[complete], &folder)?;
    if !record.failures.is_empty() {
        bail!(
            "{} samples failed, for the reasons above. A section that lacks samples was not \
             written; `cargo xtask bench --render {}` writes it without them",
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
    for number in 1..=plan.rounds {
        for &section in &plan.sections {
            clear(&plan.scratch)?;
            let meter = Meter::start()?;
            section.measure(&mut Round::new(plan, section, number, record));
            let usage = meter.stop()?;
            println!(
                "{section}, round {number} of {}: {:.0} s; other processes used {:.2} cores",
                plan.rounds, usage.seconds, usage.other_cores
            );
            record.steps.push(Step { section, round: number, usage });
            record::write(slice::from_ref(record), samples)?;
            rest(Duration::ZERO)?;
        }
    }
    Ok(())
}

fn published() -> Result<Vec<Record>> {
    record::read(&workspace::root().join("docs").join(page::ASSETS).join("samples.json"))
}

/// Replaces the sections of `new` in the published page, plots and samples. Writes the result into
/// docs/, or into `drafts` if it is not fit to publish.
fn write_page(new: &[Record], drafts: &Path) -> Result<()> {
    let is_published = new.iter().all(|record| record.setup.is_full);
    let folder = if is_published { workspace::root().join("docs") } else { drafts.into() };
    let mut records = published()?;
    for record in new {
        record::merge(&mut records, record.for_page());
    }
    let page = page::render(&records)?;
    let assets = folder.join(page::ASSETS);
    clear(&assets)?;
    fs::create_dir_all(&assets)?;
    for (name, svg) in &page.plots {
        fs::write(assets.join(name), svg)?;
    }
    record::write(&records, &assets.join("samples.json"))?;
    let path = folder.join("BENCHMARKS.md");
    fs::write(&path, page.text).with_context(|| format!("cannot write {}", path.display()))?;
    println!("wrote {}", path.display());
    if let Some(Err(error)) = is_published.then(|| record::check_published(&records)) {
        warn(&format!("{error}; the tests fail until that is corrected"));
    }
    Ok(())
}

fn clear(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)
            .with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    Ok(())
}
