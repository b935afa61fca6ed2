//! Renders docs/BENCHMARKS.md from its template and the records of its runs.
//!
//! The template has `{{name}}` for a value, `{{table SECTION}}` and `{{plot SECTION}}`. Under a
//! section's heading, values come from the run that measured it. Lines between `{{if SECTION}}` or
//! `{{unless SECTION}}` and `{{end}}` depend on whether it was measured, without nesting. A line
//! that starts with `{{#` is a comment.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail};
use clap::ValueEnum;
use xtask::workspace;

use super::figures::{Mode, Row, Unit, Verdict, servers_in, thousands};
use super::machine::{BUSY_CORES, BUSY_CORES_PEAK};
use super::plan::Scale;
use super::record::{Record, Setup};
use super::sections::{FAILOVER_TIMEOUT_MS, Section};
use super::servers::Server;
use super::{plot, report};

/// It is read at run time, so that a change of wording needs no build.
const TEMPLATE: &str = "crates/lab/src/bench/BENCHMARKS.md.in";

/// The folder beside the page that holds its plots and samples.
pub(super) const ASSETS: &str = "benchmarks";

/// A tie is listed with the losses if Trefoil's median is worse by this factor.
const NOTABLE_TIE: f64 = 1.1;

#[derive(Default)]
pub(super) struct Page {
    pub(super) text: String,
    /// File names and their SVG.
    pub(super) plots: Vec<(String, String)>,
}

pub(super) fn render(records: &[Record]) -> Result<Page> {
    let template = std::fs::read_to_string(workspace::root().join(TEMPLATE))
        .with_context(|| format!("cannot read {TEMPLATE}"))?;
    fill(&template, records).context(TEMPLATE)
}

fn fill(template: &str, records: &[Record]) -> Result<Page> {
    let mut page = Page::default();
    let mut is_shown = true;
    let mut current = None;
    for line in template.lines().filter(|line| !line.starts_with("{{#")) {
        if let Some(heading) = line.strip_prefix("## ") {
            current = sections().find(|section| section.heading() == Some(heading));
        }
        let directive = line.strip_prefix("{{").and_then(|rest| rest.strip_suffix("}}"));
        match directive.map(|words| words.split_once(' ').unwrap_or((words, ""))) {
            Some(("if", name)) => is_shown = run_of(section(name)?, records).is_some(),
            Some(("unless", name)) => is_shown = run_of(section(name)?, records).is_none(),
            Some(("end", "")) => is_shown = true,
            _ => {
                // Hidden lines are filled too, so that their mistakes are found.
                let line = fill_line(line, current, records, &mut page.plots)?;
                if is_shown && !(line.is_empty() && page.text.ends_with("\n\n")) {
                    page.text.push_str(&line);
                    page.text.push('\n');
                }
            }
        }
    }
    Ok(page)
}

fn fill_line(
    line: &str,
    current: Option<Section>,
    records: &[Record],
    plots: &mut Vec<(String, String)>,
) -> Result<String> {
    let mut pieces = line.split("{{");
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (name, rest) = piece.split_once("}}").with_context(|| format!("unclosed: {line}"))?;
        text += &match name.split_once(' ') {
            None => value(name, current, records)?,
            Some((kind, name)) => {
                let section = section(name)?;
                let rows = rows_of(section, records);
                match kind {
                    "table" | "plot" if rows.is_empty() => String::new(),
                    "table" => report::markdown(&rows),
                    "plot" => {
                        let title = format!("Bar charts of the {section} table");
                        plots.push((format!("{section}.svg"), plot::svg(&title, &rows)));
                        format!("![{title}]({ASSETS}/{section}.svg)")
                    }
                    _ => bail!("`{kind}` is neither `table` nor `plot`"),
                }
            }
        };
        text += rest;
    }
    Ok(text)
}

fn section(name: &str) -> Result<Section> {
    Section::from_str(name, false).map_err(|_| anyhow!("there is no section `{name}`"))
}

fn sections() -> impl Iterator<Item = Section> {
    Section::value_variants().iter().copied()
}

fn run_of(section: Section, records: &[Record]) -> Option<&Record> {
    records.iter().find(|record| record.rounds(section) > 0)
}

fn rows_of(section: Section, records: &[Record]) -> Vec<&Row> {
    records.iter().flat_map(|record| record.rows_of(section)).collect()
}

/// States when, where and on what a section was measured.
fn origin(section: Section, record: &Record) -> String {
    let Setup { started, machine, source, servers, scale, .. } = &record.setup;
    let date = started.split('T').next().unwrap_or_default();
    let versions: Vec<_> =
        servers.iter().map(|it| format!("{} {}", it.server, it.version)).collect();
    let rounds = match record.rounds(section) {
        1 => "1 round".to_owned(),
        count => format!("{count} rounds"),
    };
    format!(
        "*{rounds} of {} s samples on {date}, on {machine}. Trefoil was {source}. Versions: {}.*",
        scale.seconds,
        versions.join("; ")
    )
}

/// The origin that stands at the top of the page, which is that of the oldest run.
fn common_origin(records: &[Record]) -> Option<String> {
    let record = records.first()?;
    Some(origin(record.steps.first()?.section, record))
}

/// A section's origin, unless it is the common one, and any reason to distrust the section.
fn provenance(section: Section, record: &Record, records: &[Record]) -> String {
    let own =
        Some(origin(section, record)).filter(|it| Some(it) != common_origin(records).as_ref());
    let mut text = own.unwrap_or_default();
    if !record.setup.is_full {
        text += "\n\n**This is a draft, and its figures are not fit to quote.**";
    }
    let steps = record.steps.iter().filter(|step| step.section == section);
    let loads = steps.map(|step| step.usage.other_cores + step.usage.stolen_cores);
    let mean = loads.clone().sum::<f64>() / record.rounds(section) as f64;
    let peak = loads.fold(0.0, f64::max);
    if mean > BUSY_CORES || peak > BUSY_CORES_PEAK {
        text +=
            &format!("\n\n**Other load** took {mean:.2} cores, and {peak:.2} in the worst round.");
    }
    for failure in record.failures.iter().filter(|failure| failure.section == section) {
        text += &format!("\n\n**This sample failed and is missing:** {}.", failure.sample);
    }
    text.trim_start().to_owned()
}

fn value(name: &str, section: Option<Section>, records: &[Record]) -> Result<String> {
    let run = section.and_then(|section| run_of(section, records));
    let scale = run.map_or_else(Scale::full, |record| record.setup.scale.clone());
    let setups = || records.iter().map(|record| &record.setup);
    Ok(match name {
        "provenance" => match section.zip(run) {
            Some((section, record)) => provenance(section, record, records),
            None => "*Not measured.*".to_owned(),
        },
        "tools" => distinct(setups().flat_map(|setup| setup.tools.clone())).join(", "),
        "workload-commands" => thousands(scale.workload_commands() as i64),
        "counted-commands" => thousands(scale.counted_commands() as i64),
        "idle-connections" => thousands(scale.idle_connections() as i64),
        "half-rate" => thousands((scale.rate / 2).into()),
        "keys" => thousands(scale.keys as i64),
        "few-keys" => thousands(scale.few_keys as i64),
        "rate" => thousands(scale.rate.into()),
        "seconds" => scale.seconds.to_string(),
        "latency-seconds" => scale.latency_seconds().to_string(),
        "failover-timeout" => thousands(FAILOVER_TIMEOUT_MS.into()),
        "summary" => summary(records),
        "origin" => common_origin(records).unwrap_or_default(),
        "servers" => {
            let programs = setups().flat_map(|setup| &setup.servers);
            distinct(programs.map(|it| format!("| {} | `{}` |", it.server, it.arguments)))
                .join("\n")
        }
        _ => bail!("there is no value `{name}`"),
    })
}

fn lines(lines: impl Iterator<Item = String>) -> String {
    lines.collect::<Vec<_>>().join("\n")
}

fn distinct(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    texts.filter(|text| seen.insert(text.clone())).collect()
}

/// Counts the verdicts against each peer that is deployed as Trefoil is, and lists every loss.
fn summary(records: &[Record]) -> String {
    let mut rows: Vec<&Row> = sections().flat_map(|section| rows_of(section, records)).collect();
    rows.retain(|row| row.unit != Unit::Ratio && row.mode.is_none_or(|mode| mode == Mode::Lone));
    let mut text = "| Trefoil against | Wins | Ties | Losses |\n|---|---|---|---|".to_owned();
    for peer in servers_in(&rows).into_iter().filter(|server| !server.is_trefoil()) {
        let count = |verdict| rows.iter().filter(|row| row.verdict(peer) == Some(verdict)).count();
        let [wins, ties, losses] = [Verdict::Win, Verdict::Tie, Verdict::Loss].map(count);
        text += &format!("\n| {peer} | {wins} | {ties} | {losses} |");
    }
    let listed = |verdict| lines(sections().filter_map(|it| shortfalls(it, &rows, verdict)));
    let (losses, ties) = (listed(Verdict::Loss), listed(Verdict::Tie));
    if losses.is_empty() {
        text += "\n\nNo comparison was a loss.";
    } else {
        text += &format!("\n\n**Trefoil loses here:**\n\n{losses}");
    }
    if !ties.is_empty() {
        text += &format!("\n\nThese are ties, but Trefoil's median is over 10% worse:\n\n{ties}");
    }
    text
}

/// Names a section's losses, or its ties with a much worse median. The figures are in its table.
fn shortfalls(section: Section, rows: &[&Row], verdict: Verdict) -> Option<String> {
    let falls_short = |row: &Row, peer: Server| {
        let ratio = row.ratio(Server::Trefoil, peer)?;
        let worse = if row.unit.is_higher_better() { 1.0 / ratio.median } else { ratio.median };
        Some(row.verdict(peer)? == verdict && (verdict == Verdict::Loss || worse > NOTABLE_TIE))
    };
    let peers = || Server::ALL.into_iter().filter(|server| !server.is_trefoil());
    let rows: Vec<&Row> = (rows.iter().copied())
        .filter(|row| {
            row.section == section && peers().any(|it| falls_short(row, it) == Some(true))
        })
        .collect();
    let of_metric = |rows: &[&Row]| {
        let workloads: Vec<&str> = rows.iter().map(|row| row.workload.as_str()).collect();
        format!("{} ({})", rows[0].metric, workloads.join("; "))
    };
    let names: Vec<String> = rows.chunk_by(|a, b| a.metric == b.metric).map(of_metric).collect();
    let heading = section.heading().unwrap_or_default();
    let link = format!("[{heading}](#{})", heading.to_lowercase().replace(' ', "-"));
    (!names.is_empty()).then(|| format!("* {link}: {}.", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::machine::Usage;
    use crate::bench::record::{Step, merge};

    fn record_of(sections: &[Section], ours: &[f64], other_cores: f64) -> Record {
        let usage = Usage { seconds: 60.0, other_cores, stolen_cores: 0.0 };
        let row = Row::example(Unit::Microseconds, ours, &[10.0; 3]);
        Record {
            rows: sections.iter().map(|&section| Row { section, ..row.clone() }).collect(),
            steps: sections.iter().map(|&section| Step { section, round: 1, usage }).collect(),
            ..Record::default()
        }
    }

    fn page_of(ours: &[f64], other_cores: f64) -> Page {
        render(&[record_of(&[Section::Latency], ours, other_cores)]).expect("the template is valid")
    }

    #[test]
    fn a_run_replaces_only_its_sections_and_each_keeps_its_provenance() {
        let all: Vec<Section> = sections().filter(|section| section.is_on_page()).collect();
        let mut records = Vec::new();
        for (sections, source, sample, other_cores) in [
            (all.as_slice(), "first build", 111.0, 0.0),
            (&[Section::Fsync], "second build", 222.0, 0.0),
            (&[Section::Fsync], "third build", 333.0, 1.0),
        ] {
            let mut record = record_of(sections, &[sample], other_cores);
            record.setup.source = source.to_owned();
            merge(&mut records, record);
        }
        assert_eq!(records.len(), 2);
        let text = render(&records).expect("the template is valid").text;
        assert_eq!(text.matches("first build").count(), 1);
        for section in all {
            let is_its = |part: &&str| part.lines().next() == section.heading();
            let part = text.split("\n## ").find(is_its).expect("every section has its heading");
            let is_new = section == Section::Fsync;
            assert_eq!(part.contains("111"), !is_new, "{part}");
            assert_eq!(
                ["third build", "333", "Other load** took"].map(|it| part.contains(it)),
                [is_new; 3]
            );
        }
    }

    #[test]
    fn losses_follow_from_the_samples() {
        let lost = page_of(&[20.0, 30.0, 40.0], 0.0).text;
        assert!(lost.contains("* [Tail latency](#tail-latency): p99 (SET)."), "{lost}");
        assert!(lost.contains("| Valkey | 0 | 0 | 1 |") && lost.contains("Trefoil loses"));
        let tied = page_of(&[9.0, 30.0, 40.0], 0.0).text;
        assert!(tied.contains("These are ties") && !tied.contains("Trefoil loses"), "{tied}");
        let won = page_of(&[1.0, 2.0, 3.0], 0.0).text;
        assert!(won.contains("No comparison was a loss") && !won.contains("These are ties"));
    }

    #[test]
    fn the_page_says_when_the_machine_was_busy_or_the_sweep_was_not_run() {
        assert!(page_of(&[1.0], 0.5).text.contains("Other load** took"));
        let idle = page_of(&[1.0], 0.01);
        assert!(
            !idle.text.contains("Other load** took") && idle.text.contains("sweep was not run")
        );
        assert_eq!(idle.plots.len(), 1);
    }

    #[test]
    fn mistakes_in_the_template_are_errors_even_in_hidden_lines() {
        for wrong in
            ["{{nothing}}", "{{table nothing}}", "{{date", "{{if threads}}\n{{x}}\n{{end}}"]
        {
            assert!(fill(wrong, &[]).is_err(), "{wrong}");
        }
    }
}
