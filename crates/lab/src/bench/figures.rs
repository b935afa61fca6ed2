//! Samples and their statistics: medians, spreads, paired ratios, and wins, ties and losses.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::sections::Section;
use super::servers::Server;

/// Above this share of its cores, the load generator may be what limits a throughput.
const GENERATOR_SHARE_MAX: f64 = 0.9;

/// A ratio that is this close to 1 prints as 1.00, and counts as equal.
const EQUAL_WITHIN: f64 = 0.005;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Unit {
    PerSecond,
    /// A fraction of a lone node's throughput.
    Share,
    /// A multiple of Valkey's cost.
    Ratio,
    /// A multiple of the same binary's cost as a lone node.
    Multiple,
    Instructions,
    Microseconds,
    Milliseconds,
    Seconds,
    Bytes,
    Megabytes,
    Percent,
    Count,
    /// Events per request or per second, which unlike a count can be a fraction.
    Frequency,
}

impl Unit {
    pub(super) fn is_higher_better(self) -> bool {
        matches!(self, Unit::PerSecond | Unit::Share)
    }

    /// Appends the unit to the name of a metric.
    pub(super) fn label(self, metric: &str) -> String {
        let symbol = match self {
            Unit::Share
            | Unit::Ratio
            | Unit::Multiple
            | Unit::Instructions
            | Unit::Count
            | Unit::Frequency => {
                return metric.to_owned();
            }
            Unit::PerSecond => "1,000/s",
            Unit::Microseconds => "µs",
            Unit::Milliseconds => "ms",
            Unit::Seconds => "s",
            Unit::Bytes => "bytes",
            Unit::Megabytes => "MB",
            Unit::Percent => "%",
        };
        format!("{metric} ({symbol})")
    }

    /// Formats a value in the unit of [`Unit::label`], with about three significant digits.
    pub(super) fn show(self, value: f64) -> String {
        let value = if self == Unit::PerSecond { value / 1e3 } else { value };
        match value.abs() {
            size if size >= 99.95 || self == Unit::Count => thousands(value.round() as i64),
            size if size >= 9.995 => format!("{value:.1}"),
            size if size < 0.9995 && self == Unit::Frequency => format!("{value:.3}"),
            _ => format!("{value:.2}"),
        }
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

/// A median, with the smallest and the largest value.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Spread {
    pub(super) median: f64,
    pub(super) min: f64,
    pub(super) max: f64,
}

impl Spread {
    fn of(values: impl Iterator<Item = f64>) -> Option<Spread> {
        let values: Vec<f64> = values.collect();
        let min = values.iter().copied().reduce(f64::min)?;
        let max = values.iter().copied().reduce(f64::max)?;
        Some(Spread { median: median(&values)?, min, max })
    }
}

/// How Trefoil compares with another server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Win,
    Tie,
    Loss,
}

/// How Trefoil is deployed, in the sections that compare its modes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Mode {
    Lone,
    Regions,
    Leaderless,
}

impl Mode {
    pub(super) const ALL: [Mode; 3] = [Mode::Lone, Mode::Regions, Mode::Leaderless];
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Lone => "Lone node",
            Mode::Regions => "2 regions",
            Mode::Leaderless => "Leaderless, 3 nodes",
        })
    }
}

/// For each server, a value per round. A round whose sample failed is missing.
type ByRound = BTreeMap<Server, BTreeMap<u32, f64>>;

/// One metric under one workload: a line of a table, and a group of bars in a plot.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) section: Section,
    /// Rows with the same metric share a panel of the section's plot.
    pub(super) metric: String,
    pub(super) workload: String,
    /// Rows that differ only in this share a line of their table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) mode: Option<Mode>,
    pub(super) unit: Unit,
    pub(super) samples: ByRound,
    /// For a throughput, the load generator's share of its cores.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) generator_shares: ByRound,
}

impl Row {
    pub(super) fn new(section: Section, metric: &str, workload: &str, unit: Unit) -> Row {
        let (metric, workload) = (metric.to_owned(), workload.to_owned());
        let (samples, generator_shares) = (ByRound::new(), ByRound::new());
        Row { section, metric, workload, mode: None, unit, samples, generator_shares }
    }

    pub(super) fn sample(&self, server: Server, round: u32) -> Option<f64> {
        self.samples.get(&server)?.get(&round).copied()
    }

    pub(super) fn spread(&self, server: Server) -> Option<Spread> {
        Spread::of(self.samples.get(&server)?.values().copied())
    }

    /// The ratios of two servers' samples from the same round, in which a drift of the machine's
    /// speed cancels out.
    fn ratios(&self, server: Server, other: Server) -> Vec<f64> {
        let (Some(ours), Some(theirs)) = (self.samples.get(&server), self.samples.get(&other))
        else {
            return Vec::new();
        };
        let ratios = ours.iter().filter_map(|(round, value)| Some(value / theirs.get(round)?));
        ratios.filter(|ratio| ratio.is_finite()).collect()
    }

    pub(super) fn ratio(&self, server: Server, other: Server) -> Option<Spread> {
        Spread::of(self.ratios(server, other).into_iter())
    }

    /// A win or a loss needs every round to agree. A single round has no spread, and no verdict.
    pub(super) fn verdict(&self, other: Server) -> Option<Verdict> {
        let ratios = self.ratios(Server::Trefoil, other);
        if ratios.len() < 2 {
            return None;
        }
        let is_higher = ratios.iter().all(|ratio| *ratio > 1.0 + EQUAL_WITHIN);
        let is_lower = ratios.iter().all(|ratio| *ratio < 1.0 - EQUAL_WITHIN);
        Some(if !is_higher && !is_lower {
            Verdict::Tie
        } else if is_higher == self.unit.is_higher_better() {
            Verdict::Win
        } else {
            Verdict::Loss
        })
    }

    /// Whether the load generator was saturated while this server was measured.
    pub(super) fn is_generator_bound(&self, server: Server) -> bool {
        let shares = self.generator_shares.get(&server);
        let spread = shares.and_then(|shares| Spread::of(shares.values().copied()));
        spread.is_some_and(|spread| spread.median > GENERATOR_SHARE_MAX)
    }
}

/// The servers that have a sample in any of `rows`.
pub(super) fn servers_in(rows: &[&Row]) -> Vec<Server> {
    let is_measured = |server: &Server| rows.iter().any(|row| row.samples.contains_key(server));
    Server::ALL.into_iter().filter(is_measured).collect()
}

/// The middle value, or the mean of the two middle values.
pub(crate) fn median(samples: &[f64]) -> Option<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        length if length % 2 == 1 => Some(sorted[middle]),
        _ => Some((sorted[middle - 1] + sorted[middle]) / 2.0),
    }
}

#[cfg(test)]
impl Row {
    /// A row of the latency section, with Trefoil's and Valkey's samples by round.
    pub(super) fn example(unit: Unit, ours: &[f64], theirs: &[f64]) -> Row {
        let mut row = Row::new(Section::Latency, "p99", "SET", unit);
        for (server, values) in [(Server::Trefoil, ours), (Server::Valkey, theirs)] {
            row.samples.insert(server, (1..).zip(values.iter().copied()).collect());
        }
        row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_or_between_the_two_middles() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(&[]), None);
    }

    #[test]
    fn ratios_pair_the_samples_of_a_round_even_if_one_failed() {
        let mut row = Row::example(Unit::Seconds, &[1.0, 40.0, 3.0], &[2.0, 80.0, 2.0]);
        let ratio = |row: &Row| row.ratio(Server::Trefoil, Server::Valkey);
        assert_eq!(ratio(&row), Some(Spread { median: 0.5, min: 0.5, max: 1.5 }));
        row.samples.get_mut(&Server::Trefoil).expect("it was measured").remove(&1);
        assert_eq!(ratio(&row), Some(Spread { median: 1.0, min: 0.5, max: 1.5 }));
        assert_eq!(row.ratio(Server::Trefoil, Server::Redis), None);
    }

    #[test]
    fn a_difference_within_the_spread_is_a_tie() {
        let verdict =
            |unit, ours: &[f64]| Row::example(unit, ours, &[10.0; 3]).verdict(Server::Valkey);
        assert_eq!(verdict(Unit::Seconds, &[5.0, 6.0, 9.0]), Some(Verdict::Win));
        assert_eq!(verdict(Unit::PerSecond, &[5.0, 6.0, 9.0]), Some(Verdict::Loss));
        assert_eq!(verdict(Unit::Seconds, &[11.0, 12.0, 13.0]), Some(Verdict::Loss));
        assert_eq!(verdict(Unit::Seconds, &[5.0, 6.0, 11.0]), Some(Verdict::Tie));
        assert_eq!(verdict(Unit::Seconds, &[9.99; 3]), Some(Verdict::Tie));
        assert_eq!(verdict(Unit::Seconds, &[5.0]), None);
    }

    #[test]
    fn values_have_about_three_digits() {
        assert_eq!(Unit::PerSecond.show(1_234_567.0), "1,235");
        assert_eq!(Unit::Seconds.show(12.34), "12.3");
        assert_eq!(Unit::Share.show(0.051), "0.05");
        assert_eq!(Unit::Count.show(0.0), "0");
        assert_eq!(thousands(-100_000), "-100,000");
    }
}
