//! Formats the results as tables, for the terminal and for the page.

use anyhow::{Context, Result};
use comfy_table::{Table, presets};
use serde_json::{Map, Value, json};
use xtask::terminal::table;
use xtask::workspace;

use super::figures::{Figures, Row};
use super::sections::Section;
use super::servers::Server;
use super::targets;

const RAW: &str = "target/bench/samples.json";

pub(super) const LIMITED_BY_CLIENT: &str =
    "† marks a throughput that was limited by the load generator (over 90% of its core).";

const HEADER: [&str; 9] =
    ["Measurement", "Unit", "Trefoil", "Valkey", "kevy", "vs Valkey", "vs kevy", "Target", "Met"];

/// Prints one table per section.
pub(super) fn print(figures: &Figures) {
    for section in Section::ALL {
        let rows = rows_of(figures, section);
        if !rows.is_empty() {
            println!("\n{}\n{}", title(section), filled(table([]), &rows));
        }
    }
    println!("{LIMITED_BY_CLIENT}");
}

/// Keeps every sample under target/, for a closer look.
pub(super) fn write_raw(figures: &Figures) -> Result<()> {
    let rows = figures.rows().iter().map(|row| {
        let samples: Map<String, Value> =
            row.samples().map(|(server, samples)| (server.to_string(), json!(samples))).collect();
        json!({
            "section": row.section.to_string(),
            "name": row.name,
            "unit": row.unit,
            "samples": samples,
        })
    });
    let text = serde_json::to_string_pretty(&json!({ "rows": rows.collect::<Vec<_>>() }))?;
    std::fs::write(workspace::root().join(RAW), text).with_context(|| format!("writing {RAW}"))?;
    println!("\nall samples: {RAW}");
    Ok(())
}

/// Returns a section's table in Markdown.
pub(super) fn markdown(figures: &Figures, section: Section) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    filled(table, &rows_of(figures, section)).to_string()
}

fn rows_of(figures: &Figures, section: Section) -> Vec<&Row> {
    figures.rows().iter().filter(|row| row.section == section).collect()
}

/// Adds the header and the rows, omitting empty columns.
fn filled(mut table: Table, rows: &[&Row]) -> Table {
    let rows: Vec<[String; 9]> = rows.iter().map(|row| cells(row)).collect();
    let is_used = |column: &usize| rows.iter().any(|row| !matches!(&*row[*column], "" | "-"));
    let columns: Vec<usize> = (0..HEADER.len()).filter(is_used).collect();
    table.set_header(columns.iter().map(|column| HEADER[*column]));
    for row in &rows {
        table.add_row(columns.iter().map(|column| &row[*column]));
    }
    table
}

fn cells(row: &Row) -> [String; 9] {
    let figure = |server| {
        let mark = if row.is_client_bound(server) { " †" } else { "" };
        row.median(server).map_or("-".to_owned(), |value| shown(value, row.unit) + mark)
    };
    let ratio = |server| row.ratio_to(server).map_or("-".to_owned(), |value| format!("{value:.2}"));
    let (bounds, verdicts): (Vec<String>, Vec<&str>) = targets::of(row)
        .into_iter()
        .filter_map(|target| {
            Some((target.to_string(), if target.is_met(row)? { "yes" } else { "NO" }))
        })
        .unzip();
    [
        row.name.clone(),
        row.unit.to_owned(),
        figure(Server::Trefoil),
        figure(Server::Valkey),
        figure(Server::Kevy),
        ratio(Server::Valkey),
        ratio(Server::Kevy),
        bounds.join(", "),
        verdicts.join(", "),
    ]
}

fn shown(value: f64, unit: &str) -> String {
    match unit {
        "requests/s" | "messages/s" | "records/s" | "records" | "bytes" => {
            thousands(value.round() as i64)
        }
        "us" => format!("{value:.0}"),
        "MB" | "%" => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

pub(super) fn thousands(value: i64) -> String {
    let digits = value.unsigned_abs().to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    if value < 0 { format!("-{text}") } else { text }
}

pub(super) fn title(section: Section) -> &'static str {
    match section {
        Section::Spine => "GET and SET",
        Section::CrossCheck => "GET and SET with redis-benchmark",
        Section::OpenLoop => "Latency at a fixed request rate",
        Section::Always => "Writes with fsync always",
        Section::Idle => "Idle connections",
        Section::Restart => "Restart",
        Section::Snapshot => "Snapshots under load",
        Section::Types => "Collections",
        Section::ScriptsStreams => "Scripts, streams and HyperLogLog",
        Section::TypesMemory => "Memory of collections and streams",
        Section::FanOut => "Pub/sub",
        Section::SemiSync => "Semi-synchronous replication",
        Section::Async => "Asynchronous replication",
        Section::FullSync => "Full sync under load",
        Section::Apply => "Apply rate and replication lag",
        Section::Topologies => "Pipelines by topology",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_by_thousands() {
        assert_eq!(thousands(1_234_567), "1,234,567");
        assert_eq!(thousands(-999), "-999");
        assert_eq!(thousands(100_000), "100,000");
    }

    #[test]
    fn a_server_that_was_not_measured_has_no_column_and_no_target() {
        let mut figures = Figures::default();
        for server in [Server::Trefoil, Server::Valkey] {
            figures.add(Section::Spine, "GET, pipeline 1: server CPU", "us/request", server, 1.0);
        }
        let table = markdown(&figures, Section::Spine);
        assert!(table.contains("vs Valkey") && !table.contains("kevy"), "{table}");
    }

    #[test]
    fn a_missed_target_is_shouted_and_a_client_bound_figure_is_marked() {
        let mut figures = Figures::default();
        let name = "GET, pipeline 1: throughput";
        figures.add_throughput(Section::Spine, name, Server::Trefoil, 90_000.0, 0.95);
        figures.add_throughput(Section::Spine, name, Server::Valkey, 100_000.0, 0.80);
        let cells = cells(&figures.rows()[0]);
        assert_eq!(cells[2..6], ["90,000 †", "100,000", "-", "0.90"]);
        assert_eq!(cells[7..], ["≥ 1.00 Valkey", "NO"]);
    }
}
