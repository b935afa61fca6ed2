//! The record of a run, which is saved as JSON: its setup, its samples and its failures.
//!
//! A samples file is a list of records. In the published one, each section belongs to one record.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use xtask::{peers, workspace};

use super::figures::Row;
use super::machine::{self, Usage};
use super::plan::{Options, Plan, ROUNDS, Scale};
use super::sections::Section;
use super::servers::{Launch, Server};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) setup: Setup,
    pub(super) rows: Vec<Row>,
    pub(super) steps: Vec<Step>,
    pub(super) failures: Vec<Failure>,
}

/// What was measured, where and when.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Setup {
    /// In RFC 3339 format.
    pub(super) started: String,
    /// Where the Trefoil binary came from, as a phrase.
    pub(super) source: String,
    pub(super) machine: String,
    pub(super) servers: Vec<Program>,
    /// The third-party load generators, with their versions.
    pub(super) tools: Vec<String>,
    pub(super) scale: Scale,
    /// Whether the run has finished, and is fit to replace its sections of the published page.
    pub(super) is_full: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Program {
    pub(super) server: Server,
    pub(super) version: String,
    pub(super) arguments: String,
}

/// One round of one section.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) section: Section,
    pub(super) round: u32,
    pub(super) usage: Usage,
}

/// A sample that could not be taken.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) section: Section,
    pub(super) server: Server,
    /// The section, round, server and workload, as a phrase.
    pub(super) sample: String,
    pub(super) cause: String,
}

impl Record {
    /// Describes the run that is about to start.
    pub(super) fn new(plan: &Plan, options: &Options) -> Result<Record> {
        let version = |name: &str, path: &Path| -> Result<String> {
            Ok(format!("{name} {}", peers::first_version(path)?))
        };
        let setup = Setup {
            started: workspace::output_of(Command::new("date").args(["-u", "+%FT%TZ"]))?,
            source: source(options)?,
            machine: machine::describe(&plan.cores)?,
            servers: plan.binaries.keys().map(|it| program(plan, *it)).collect::<Result<_>>()?,
            tools: vec![
                version("redis-benchmark", &peers::redis_benchmark()?)?,
                version("valkey-benchmark", &peers::benchmarked_valkey("valkey-benchmark")?)?,
            ],
            scale: plan.scale.clone(),
            is_full: false,
        };
        Ok(Record { setup, ..Record::default() })
    }

    pub(super) fn rounds(&self, section: Section) -> usize {
        self.steps.iter().filter(|step| step.section == section).count()
    }

    /// Drops everything about the sections for which `keep` is false.
    pub(super) fn retain(&mut self, keep: impl Fn(Section) -> bool) {
        self.rows.retain(|row| keep(row.section));
        self.steps.retain(|step| keep(step.section));
        self.failures.retain(|failure| keep(failure.section));
    }

    /// A copy without the baseline and the optional sections.
    pub(super) fn for_page(&self) -> Record {
        let mut record = self.clone();
        record.setup.servers.retain(|program| program.server != Server::Baseline);
        record.retain(Section::is_on_page);
        record.failures.retain(|it| it.server != Server::Baseline);
        record.rows.retain_mut(|row| {
            row.samples.remove(&Server::Baseline);
            row.generator_shares.remove(&Server::Baseline);
            !row.samples.is_empty()
        });
        record
    }

    /// A section's rows, grouped by metric and otherwise in the order of measurement.
    pub(super) fn rows_of(&self, section: Section) -> Vec<&Row> {
        let mut rows: Vec<&Row> = self.rows.iter().filter(|row| row.section == section).collect();
        let metrics: Vec<&str> = rows.iter().map(|row| row.metric.as_str()).collect();
        rows.sort_by_key(|row| metrics.iter().position(|metric| *metric == row.metric));
        rows
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<Record>> {
    let shown = path.display();
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {shown}"))?;
    serde_json::from_str(&text)
        .with_context(|| format!("{shown} is not a samples file of `cargo xtask bench`"))
}

pub(super) fn write(records: &[Record], path: &Path) -> Result<()> {
    fs::write(path, serde_json::to_string_pretty(records)? + "\n")
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Adds a record, and removes its sections from the others.
pub(super) fn merge(records: &mut Vec<Record>, new: Record) {
    for record in records.iter_mut() {
        record.retain(|section| new.rounds(section) == 0);
    }
    records.push(new);
    records.retain(|record| !record.steps.is_empty());
}

/// Checks that all sections of the page can be compared: they come from `dist` builds of one
/// release, and have enough rounds.
pub(super) fn check_published(records: &[Record]) -> Result<()> {
    let mut first = None;
    for record in records {
        let Setup { servers, source, .. } = &record.setup;
        let trefoil = servers.iter().find(|program| program.server == Server::Trefoil);
        let release = &trefoil.context("a run of the page has no Trefoil")?.version;
        for &Step { section, .. } in &record.steps {
            let (other, expected) = *first.get_or_insert((section, release));
            ensure!(
                release == expected,
                "the page mixes releases: {section} is from {release}, and {other} from {expected}"
            );
            ensure!(source.starts_with("a `dist` build"), "{section} is from {source}");
            ensure!(record.rounds(section) >= ROUNDS as usize, "{section} has too few rounds");
        }
    }
    Ok(())
}

fn source(options: &Options) -> Result<String> {
    let git = |words: &[&str]| {
        workspace::output_of(Command::new("git").args(words).current_dir(workspace::root()))
    };
    if let (Some(profile), Some(commit)) = (&options.profile, &options.commit) {
        let commit = git(&["rev-parse", "--short", &format!("{commit}^{{commit}}")]);
        return Ok(format!("a `{profile}` build, at commit {}", commit.context("--commit")?));
    }
    if options.binary.is_some() {
        return Ok("a prebuilt binary of unknown origin".to_owned());
    }
    let built = "a `dist` build";
    let Ok(commit) = git(&["rev-parse", "--short", "HEAD"]) else { return Ok(built.to_owned()) };
    let changes = git(&["status", "--porcelain", "--", "*.rs", "Cargo.*"]).unwrap_or_default();
    let note = if changes.is_empty() { "" } else { " with uncommitted changes" };
    Ok(format!("{built}, at commit {commit}{note}"))
}

fn program(plan: &Plan, server: Server) -> Result<Program> {
    let binary = &plan.binaries[&server];
    let mut version = peers::first_version(binary)?;
    let banner = workspace::output_of(Command::new(binary).arg("--version"))?;
    if let Some(malloc) = banner.split(' ').find_map(|word| word.strip_prefix("malloc=")) {
        version = format!("{version}, {malloc}");
    }
    let words = Launch::new(plan, server).arguments(6379, 11211);
    let words: Vec<&str> =
        words.iter().map(|word| if word.is_empty() { "\"\"" } else { word.as_str() }).collect();
    Ok(Program { server, version, arguments: words.join(" ") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::figures::Unit;

    #[test]
    fn the_page_comes_from_dist_builds_of_one_release() {
        let published = crate::bench::published().expect("the samples are in the repository");
        check_published(&published).expect("run `cargo xtask bench` for the sections it names");
        let page = fs::read_to_string(workspace::root().join("docs/BENCHMARKS.md")).ok();
        let rendered = crate::bench::page::render(&published).expect("the template is valid");
        assert!(page == Some(rendered.text), "run `cargo xtask bench --render` on the samples");

        let error_after = |change: fn(&mut Record)| {
            let mut other = published[0].clone();
            change(&mut other);
            check_published(&[published[0].clone(), other]).expect_err("it is unfit").to_string()
        };
        assert!(error_after(|it| it.setup.servers[0].version = "0.3.0".into()).contains("mixes"));
        assert!(error_after(|it| it.setup.source = "a `dev` build".into()).contains("`dev`"));
        assert!(error_after(|it| it.steps.truncate(1)).contains("too few rounds"));
    }

    #[test]
    fn the_published_samples_have_no_baseline_and_no_optional_section() {
        let mut row = Row::example(Unit::Seconds, &[1.0], &[2.0]);
        row.samples.insert(Server::Baseline, [(1, 3.0)].into());
        let optional = Row { section: Section::PubSub, ..row.clone() };
        let record = Record { rows: vec![row, optional], ..Record::default() };
        let json = serde_json::to_string(&record.for_page()).expect("it is plain data");
        assert!(!json.contains("baseline") && !json.contains("pub-sub"), "{json}");
        let read: Record = serde_json::from_str(&json).expect("it was just written");
        assert_eq!(read.rows[0].ratio(Server::Trefoil, Server::Valkey).map(|it| it.max), Some(0.5));
    }
}
