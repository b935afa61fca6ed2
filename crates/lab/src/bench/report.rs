//! Formats the results as tables, for the terminal and for the page.

use clap::ValueEnum;
use xtask::terminal::{heading, table, warn};

use super::figures::{Mode, Row, Spread, Unit, Verdict, servers_in};
use super::record::Record;
use super::sections::Section;
use super::servers::Server;

/// Prints a table per section, the comparison with the baseline, and the failures.
pub(super) fn print(record: &Record) {
    for &section in Section::value_variants() {
        let rows = record.rows_of(section);
        if let Some((header, lines)) = cells(&rows).split_first().filter(|_| !rows.is_empty()) {
            heading(&section.to_string());
            println!("{}", table([]).set_header(header).add_rows(lines));
        }
    }
    println!("median (min–max) over the rounds; † the load generator used over 90% of its cores");
    if let Some(tables) = before_and_after(record) {
        heading("before (--baseline) and after");
        println!("{tables}");
    }
    for failure in &record.failures {
        warn(&format!("failed: {}: {}", failure.sample, failure.cause));
    }
}

/// Compares Trefoil with the baseline in Markdown: an overview of the modes, and then every row.
pub(super) fn before_and_after(record: &Record) -> Option<String> {
    let rows = Section::value_variants().iter().flat_map(|section| record.rows_of(*section));
    let rows: Vec<&Row> = rows.filter(|row| row.samples.contains_key(&Server::Baseline)).collect();
    let overview = cells_by_mode(&rows, |row| {
        let median =
            |server| relative(row, server).map(|(it, suffix)| row.unit.show(it.median) + suffix);
        [Server::Baseline, Server::Trefoil].map(|it| median(it).unwrap_or_default()).join(" → ")
    });
    let header = [
        "Section",
        "Measurement",
        "Before",
        "After",
        "After / before",
        "Before / Valkey",
        "After / Valkey",
    ];
    let mut details = vec![header.map(str::to_owned).to_vec()];
    for row in rows {
        let to_valkey = |server| row.ratio(server, Server::Valkey).map(ratio).unwrap_or_default();
        details.push(vec![
            row.section.to_string(),
            row.mode.map_or_else(|| name(row), |mode| format!("{}; {mode}", name(row))),
            figure(row, Server::Baseline),
            figure(row, Server::Trefoil),
            comparison(row, Server::Baseline),
            to_valkey(Server::Baseline),
            to_valkey(Server::Trefoil),
        ]);
    }
    let tables = [overview, details].into_iter().filter(|cells| cells.len() > 1);
    tables.map(|cells| to_markdown(&cells) + "\n").reduce(|first, second| first + "\n" + &second)
}

/// Returns a table in Markdown, with the losses in bold.
pub(super) fn markdown(rows: &[&Row]) -> String {
    to_markdown(&cells(rows))
}

fn to_markdown(cells: &[Vec<String>]) -> String {
    let mut lines: Vec<String> = cells.iter().map(|it| format!("| {} |", it.join(" | "))).collect();
    lines.insert(1, "|---".repeat(cells[0].len()) + "|");
    lines.join("\n").replace(") loss |", ") **loss** |")
}

/// The header, and then a line per row. The baseline has a table of its own.
fn cells(rows: &[&Row]) -> Vec<Vec<String>> {
    if rows.iter().any(|row| row.mode.is_some()) {
        return cells_by_mode(rows, |row| {
            let Some((it, suffix)) = relative(row, Server::Trefoil) else { return String::new() };
            let [median, min, max] = [it.median, it.min, it.max].map(|it| row.unit.show(it));
            if row.section == Section::Instructions && min == max {
                return median + suffix;
            }
            format!("{median}{suffix} ({min}–{max})")
        });
    }
    if rows.iter().any(|row| row.section == Section::Scale) {
        return cells_by_size(rows);
    }
    let mut servers = servers_in(rows);
    servers.retain(|server| *server != Server::Baseline);
    let peers = || servers.iter().filter(|server| !server.is_trefoil());
    let mut header = vec!["Measurement".to_owned()];
    header.extend(servers.iter().map(Server::to_string));
    header.extend(peers().map(|peer| format!("Trefoil / {peer}")));
    let mut lines = vec![header];
    for row in rows {
        let mut line = vec![name(row)];
        line.extend(servers.iter().map(|server| figure(row, *server)));
        line.extend(peers().map(|peer| comparison(row, *peer)));
        lines.push(line);
    }
    lines
}

/// The header, and a line per measurement with a `cell` for each mode. Valkey has a column if it
/// was measured.
fn cells_by_mode(rows: &[&Row], cell: impl Fn(&Row) -> String) -> Vec<Vec<String>> {
    let mut header = vec!["Measurement".to_owned(), "Valkey".to_owned()];
    header.extend(Mode::ALL.map(|mode| mode.to_string()));
    let mut lines = vec![header];
    for lone in rows.iter().filter(|row| row.mode == Some(Mode::Lone)) {
        let reference =
            if lone.unit == Unit::Ratio { "1".to_owned() } else { figure(lone, Server::Valkey) };
        let mut line = vec![name(lone), reference];
        for mode in Mode::ALL {
            let row = rows.iter().find(|row| row.mode == Some(mode) && name(row) == line[0]);
            line.push(row.map(|row| cell(row)).unwrap_or_default());
        }
        lines.push(line);
    }
    if lines[1..].iter().all(|line| line[1].is_empty()) {
        for line in &mut lines {
            line.remove(1);
        }
    }
    lines
}

/// The header, and a line per measurement with a cell for each cluster size, which is the last part
/// of a row's name.
fn cells_by_size(rows: &[&Row]) -> Vec<Vec<String>> {
    let mut lines = vec![vec!["Measurement".to_owned()]];
    for row in rows {
        let name = name(row);
        let (case, size) = name.rsplit_once(", ").unwrap_or((&name, ""));
        let column = lines[0].iter().position(|it| it == size).unwrap_or(lines[0].len());
        let line = lines.iter().position(|it| it[0] == case).unwrap_or(lines.len());
        let width = lines[0].len().max(column + 1);
        lines.resize(lines.len().max(line + 1), vec![case.to_owned()]);
        lines.iter_mut().for_each(|it| it.resize(width, String::new()));
        (lines[0][column], lines[line][column]) = (size.to_owned(), figure(row, Server::Trefoil));
    }
    lines
}

/// A server's multiple of Valkey's figure, and a suffix. A count, or the duration of a single
/// command, is given as it is, because Valkey's is too close to zero. So are instructions.
fn relative(row: &Row, server: Server) -> Option<(Spread, &'static str)> {
    match row.unit {
        Unit::Milliseconds => Some((row.spread(server)?, " ms")),
        Unit::Count | Unit::Instructions => Some((row.spread(server)?, "")),
        Unit::Multiple => Some((row.spread(server)?, "×")),
        _ => Some((row.ratio(server, Server::Valkey)?, "×")),
    }
}

fn name(row: &Row) -> String {
    format!("{}: {}", row.unit.label(&row.metric), row.workload)
}

fn figure(row: &Row, server: Server) -> String {
    let Some(spread) = row.spread(server) else { return String::new() };
    let [median, min, max] = [spread.median, spread.min, spread.max].map(|it| row.unit.show(it));
    let mark = if row.is_generator_bound(server) { " †" } else { "" };
    format!("{median} ({min}–{max}){mark}")
}

pub(super) fn ratio(Spread { median, min, max }: Spread) -> String {
    format!("{median:.2} ({min:.2}–{max:.2})")
}

fn comparison(row: &Row, other: Server) -> String {
    let verdict = match row.verdict(other) {
        Some(Verdict::Win) => " win",
        Some(Verdict::Tie) => " tie",
        Some(Verdict::Loss) => " loss",
        None => "",
    };
    row.ratio(Server::Trefoil, other).map(ratio).unwrap_or_default() + verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_share_a_line_and_the_baseline_has_its_own_table() {
        let in_mode = |mode, ours| {
            let mut row = Row::example(Unit::Bytes, &[ours], &[2.0]);
            row.samples.insert(Server::Baseline, [(1, 8.0)].into());
            Row { mode: Some(mode), ..row }
        };
        let rows = vec![in_mode(Mode::Leaderless, 6.0), in_mode(Mode::Lone, 1.0)];
        let record = Record { rows, ..Record::default() };
        let today = markdown(&record.rows_of(Section::Latency));
        assert!(today.ends_with("| 0.50× (0.50–0.50) |  | 3.00× (3.00–3.00) |"), "{today}");
        let paired = before_and_after(&record).expect("there is a baseline");
        assert!(paired.contains("| 4.00× → 0.50× |  | 4.00× → 3.00× |"), "{paired}");
        assert_eq!(before_and_after(&record.for_page()), None);
    }

    #[test]
    fn a_table_shows_spreads_losses_and_saturated_generators() {
        let mut row = Row::example(Unit::PerSecond, &[80e3, 90e3], &[100e3, 100e3]);
        row.generator_shares.insert(Server::Trefoil, [(1, 0.95)].into());
        row.generator_shares.insert(Server::Valkey, [(1, 0.5)].into());
        assert_eq!(
            markdown(&[&row]),
            "| Measurement | Trefoil | Valkey | Trefoil / Valkey |\n|---|---|---|---|\n\
             | p99 (1,000/s): SET | 85.0 (80.0–90.0) † | 100 (100–100) | 0.85 (0.80–0.90) **loss** |"
        );
    }
}
