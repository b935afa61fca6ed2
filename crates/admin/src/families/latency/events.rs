//! LATENCY LATEST, HISTORY and RESET: events that took at least `latency-monitor-threshold`.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_telemetry::timing::{Event, Sample, Series};

use super::SUBCOMMAND;

/// Finds an event by name, ignoring case.
pub(super) fn find(name: &[u8]) -> Option<Event> {
    Event::ALL.into_iter().find(|event| name.eq_ignore_ascii_case(event.name().as_bytes()))
}

pub(super) const LATEST: Command<NodeHandler> = Command::new(
    Spec {
        name: "latest",
        summary: "Returns the most recent latency spike of each event.",
        ..SUBCOMMAND
    },
    latest,
);

fn latest(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let timing = &call.worker.replica.timing;
    let of = |event| {
        let series = timing.series(event);
        Some((event.name(), series.latest()?, series.millis_max()))
    };
    let found: Vec<(&str, Sample, u64)> = Event::ALL.into_iter().filter_map(of).collect();
    let mut reply = call.reply();
    reply.array(found.len());
    for (name, last, millis_max) in found {
        reply.array(4);
        reply.bulk(name.as_bytes());
        reply.integer(last.at_s as i64);
        reply.integer(last.millis as i64);
        reply.integer(millis_max as i64);
    }
    Ok(Flow::Continue)
}

pub(super) const HISTORY: Command<NodeHandler> = Command::new(
    Spec {
        name: "history",
        arity: 3,
        summary: "Returns the latency spikes of one event.",
        args: &[Arg::required("event", ArgKind::String)],
        ..SUBCOMMAND
    },
    history,
);

fn history(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let timing = &call.worker.replica.timing;
    let samples: Vec<Sample> =
        find(call.args.get(2)).map_or(Vec::new(), |event| timing.series(event).samples().collect());
    let mut reply = call.reply();
    reply.array(samples.len());
    for sample in samples {
        reply.array(2);
        reply.integer(sample.at_s as i64);
        reply.integer(sample.millis as i64);
    }
    Ok(Flow::Continue)
}

pub(super) const RESET: Command<NodeHandler> = Command::new(
    Spec {
        name: "reset",
        arity: -2,
        summary: "Clears recorded latency spikes.",
        args: &[Arg { optional: true, multiple: true, ..Arg::required("event", ArgKind::String) }],
        tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
        ..SUBCOMMAND
    },
    reset,
);

fn reset(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let named: Vec<Event> = call.args.skip(2).iter().filter_map(find).collect();
    let events = if call.args.len() == 2 { &Event::ALL[..] } else { &named };
    let mut forgotten = 0;
    for &event in events {
        let series = std::mem::take::<Series>(&mut call.worker.replica.timing.series(event));
        forgotten += i64::from(series.latest().is_some());
    }
    call.reply().integer(forgotten);
    Ok(Flow::Continue)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use trefoil_telemetry::timing::Event;

    use crate::test_node;

    #[test]
    fn events_are_kept_from_the_threshold_on() {
        let mut node = test_node(1);
        let mut client = node.client();
        let timing = &std::sync::Arc::clone(&node.node).replica.timing;
        timing.on_event(Event::Fsync, Duration::from_secs(1));
        node.check(
            &mut client,
            &[("LATENCY LATEST", "*0"), ("CONFIG SET latency-monitor-threshold 100", "+OK")],
        );
        timing.on_event(Event::Fsync, Duration::from_millis(99));
        node.check(&mut client, &[("LATENCY LATEST", "*0"), ("LATENCY HISTORY fsync", "*0")]);
        timing.on_event(Event::Fsync, Duration::from_millis(120));
        timing.on_event(Event::Exclusive, Duration::from_micros(100_900));
        let latest = node.run(&mut client, "LATENCY LATEST");
        assert!(latest.starts_with("*2 *4 $9 exclusive :"), "{latest}");
        assert!(latest.contains("*4 $5 fsync :") && latest.ends_with(" :120 :120"), "{latest}");
        let history = node.run(&mut client, "LATENCY HISTORY EXCLUSIVE");
        assert!(history.starts_with("*1 *2 :") && history.ends_with(" :100"), "{history}");
        node.check(
            &mut client,
            &[
                ("LATENCY HISTORY nothing", "*0"),
                ("LATENCY RESET fsync nothing", ":1"),
                ("LATENCY HISTORY fsync", "*0"),
                ("LATENCY RESET", ":1"),
                ("LATENCY LATEST", "*0"),
            ],
        );
    }

    #[test]
    fn time_under_the_exclusive_gate_is_reported() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("CONFIG SET latency-monitor-threshold 20", "+OK"),
                ("MULTI", "+OK"),
                ("FLUSHALL", "+QUEUED"),
                ("DEBUG SLEEP 0.03", "+QUEUED"),
                ("EXEC", "*2 +OK +OK"),
            ],
        );
        let latest = node.run(&mut client, "LATENCY LATEST");
        for event in ["command", "exclusive"] {
            assert!(latest.contains(event), "{event}: {latest}");
        }
    }
}
