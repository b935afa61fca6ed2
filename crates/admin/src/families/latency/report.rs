//! LATENCY GRAPH and DOCTOR: human-readable reports.

use std::fmt::Write as _;

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_telemetry::timing::{Event, Sample, Summary};

use super::SUBCOMMAND;
use super::events::find;

/// The number of recent samples that fit a terminal line.
const WIDTH: usize = 80;
/// The height of the graph, in lines.
const HEIGHT: u64 = 4;

pub(super) const GRAPH: Command<NodeHandler> = Command::new(
    Spec {
        name: "graph",
        arity: 3,
        summary: "Plots the latency spikes of one event.",
        args: &[Arg::required("event", ArgKind::String)],
        ..SUBCOMMAND
    },
    graph,
);

fn graph(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let timing = &call.worker.replica.timing;
    let now_s = call.worker.now_ms() / 1_000;
    let found = find(call.args.get(2)).and_then(|event| {
        let series = timing.series(event);
        let samples: Vec<Sample> = series.samples().collect();
        Some((event, samples, series.summary(now_s)?, series.millis_max()))
    });
    let Some((event, samples, summary, all_time_max)) = found else {
        let name = String::from_utf8_lossy(call.args.get(2));
        let text = format!("ERR No samples available for event '{name}'");
        return Err(CommandError::Detailed(text));
    };
    let (low, high) = (summary.millis_min, summary.millis_max);
    let mut text = format!(
        "{} - high {high} ms, low {low} ms (all time high {all_time_max} ms)\n{}\n",
        event.name(),
        "-".repeat(WIDTH)
    );
    let shown = &samples[samples.len().saturating_sub(WIDTH)..];
    draw(shown, (low, high), now_s, &mut text);
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Continue)
}

/// Draws one column per sample, with the sample's age written vertically below it.
fn draw(samples: &[Sample], (low, high): (u64, u64), now_s: u64, text: &mut String) {
    let height = |sample: &Sample| match high - low {
        0 => 1,
        range => 1 + (sample.millis.clamp(low, high) - low) * (HEIGHT - 1) / range,
    };
    for line in (1..=HEIGHT).rev() {
        text.extend(samples.iter().map(|it| if height(it) >= line { '#' } else { ' ' }));
        text.push('\n');
    }
    let ages: Vec<String> =
        samples.iter().map(|sample| age(now_s.saturating_sub(sample.at_s))).collect();
    for line in 0..ages.iter().map(String::len).max().unwrap_or(0) {
        let letter = |age: &String| age.as_bytes().get(line).map_or(' ', |&byte| byte as char);
        text.push('\n');
        text.extend(ages.iter().map(letter));
    }
    text.push('\n');
}

fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m", seconds / 60),
        3_600..86_400 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

pub(super) const DOCTOR: Command<NodeHandler> = Command::new(
    Spec {
        name: "doctor",
        summary: "Summarizes latency spikes and suggests remedies.",
        ..SUBCOMMAND
    },
    doctor,
);

fn doctor(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let timing = &call.worker.replica.timing;
    let now_s = call.worker.now_ms() / 1_000;
    let seen: Vec<(Event, Summary)> = Event::ALL
        .into_iter()
        .filter_map(|event| Some((event, timing.series(event).summary(now_s)?)))
        .collect();
    let text = match seen.is_empty() {
        true if !timing.is_on() => {
            "The latency monitor is off. Enable it with `CONFIG SET latency-monitor-threshold \
             <milliseconds>`.\n"
                .to_owned()
        }
        true => "No latency spikes were recorded.\n".to_owned(),
        false => diagnosis(&seen),
    };
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Continue)
}

fn diagnosis(seen: &[(Event, Summary)]) -> String {
    let mut text = String::from("Latency spikes were recorded.\n\n");
    for (at, (event, it)) in seen.iter().enumerate() {
        let every = it.span_s as f64 / it.samples as f64;
        writeln!(
            text,
            "{}. {}: {} times within {} s, every {every:.1} s; {} ms on average (deviation {} ms), {} ms \
             at worst.",
            at + 1,
            event.name(),
            it.samples,
            it.span_s,
            it.millis_mean,
            it.deviation_millis,
            it.millis_max
        )
        .expect("a string takes any text");
    }
    text.push_str("\nSuggestions:\n\n");
    for (event, _) in seen {
        writeln!(text, "- {}: {}", event.name(), event.advice()).expect("a string takes any text");
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test_node;

    #[test]
    fn samples_are_columns_with_their_age_below() {
        let sample = |at_s, millis| Sample { at_s, millis };
        let samples = [sample(0, 10), sample(70, 40), sample(95, 20)];
        let mut text = String::new();
        draw(&samples, (10, 40), 100, &mut text);
        assert_eq!(text, " # \n # \n ##\n###\n\n135\nm0s\n s \n");
        text.clear();
        draw(&samples[..1], (10, 10), 90_000, &mut text);
        assert_eq!(text, " \n \n \n#\n\n1\nd\n");
    }

    #[test]
    fn the_doctor_reports_the_recorded_events() {
        let mut node = test_node(1);
        let mut client = node.client();
        assert!(node.run(&mut client, "LATENCY DOCTOR").contains("The latency monitor is off"));
        node.check(&mut client, &[("CONFIG SET latency-monitor-threshold 100000", "+OK")]);
        assert!(node.run(&mut client, "LATENCY DOCTOR").contains("No latency spikes"));
        let none = "-ERR No samples available for event 'fsync'";
        node.check(&mut client, &[("LATENCY GRAPH fsync", none)]);
        node.node.replica.timing.on_event(Event::Fsync, Duration::from_secs(200));
        let report = node.run(&mut client, "LATENCY DOCTOR");
        assert!(report.contains("1. fsync: 1 times") && report.contains("- fsync: "), "{report}");
        let graph = node.run(&mut client, "LATENCY GRAPH fsync");
        assert!(graph.contains("fsync - high 200000 ms, low 200000 ms"), "{graph}");
    }
}
