//! Metric declarations and the encoding of their samples.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::Unit;
use trefoil_node::node::Node;
use trefoil_replica::feed::change_slots::SlotStatus;
use trefoil_replica::merging::leaderless::Hint;
use trefoil_status::cluster::Health;
use trefoil_status::report::Scrub;
use trefoil_status::{HomeFigures, NodeStatus, Positions, ReplicationCounters};
use trefoil_telemetry::counters::Totals;

/// The state sampled once per scrape.
pub(super) struct Seen<'a> {
    pub(super) node: &'a Node,
    pub(super) health: Option<Health>,
    pub(super) now_ms: u64,
    pub(super) totals: Totals,
    pub(super) status: NodeStatus,
    pub(super) positions: Positions,
    pub(super) counters: ReplicationCounters,
    pub(super) hints: Vec<Hint>,
    pub(super) changes_slots: Vec<SlotStatus>,
    pub(super) scrub: Scrub,
    pub(super) homes: Option<HomeFigures>,
}

impl Seen<'_> {
    pub(super) fn new(node: &Node, health: Option<Health>, now_ms: u64) -> Seen<'_> {
        Seen {
            node,
            health,
            now_ms,
            totals: node.counters.totals(),
            status: NodeStatus::of(&node.replica, now_ms),
            positions: Positions::of(&node.replica),
            counters: ReplicationCounters::of(&node.replica),
            hints: node.replica.merging.hints(&node.replica),
            changes_slots: node.change_slot_statuses(),
            scrub: Scrub::of(&node.replica, now_ms),
            homes: HomeFigures::of(&node.replica),
        }
    }
}

/// The metric's type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A value that only increases. Its name ends in `_total`.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// Always 1, with the information in its labels. Its name ends in `_info`.
    Info,
}

/// The metric's unit, which is a suffix of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Measure {
    /// A count without a unit.
    Plain,
    Bytes,
    Seconds,
}

/// The function that reads a metric.
#[derive(Clone, Copy)]
pub(super) enum Source {
    /// Available even while data is loading, when there is no node yet.
    Always(fn(Option<&Seen<'_>>, &mut Samples<'_>) -> fmt::Result),
    /// Needs a running node.
    Node(fn(&Seen<'_>, &mut Samples<'_>) -> fmt::Result),
}

/// The declaration of a metric.
#[derive(Clone, Copy)]
pub(super) struct Metric {
    /// The name without the suffixes for unit and type.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) measure: Measure,
    pub(super) labels: &'static [&'static str],
    pub(super) help: &'static str,
    pub(super) source: Source,
}

type Read = fn(&Seen<'_>, &mut Samples<'_>) -> fmt::Result;

const fn metric(name: &'static str, help: &'static str, kind: Kind, read: Read) -> Metric {
    let source = Source::Node(read);
    Metric { name, kind, measure: Measure::Plain, labels: &[], help, source }
}

pub(super) const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    metric(name, help, Kind::Counter, read)
}

pub(super) const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    metric(name, help, Kind::Gauge, read)
}

pub(super) const fn info(name: &'static str, help: &'static str, read: Read) -> Metric {
    metric(name, help, Kind::Info, read)
}

impl Metric {
    pub(super) const fn bytes(self) -> Metric {
        Metric { measure: Measure::Bytes, ..self }
    }

    pub(super) const fn seconds(self) -> Metric {
        Metric { measure: Measure::Seconds, ..self }
    }

    pub(super) const fn labels(self, labels: &'static [&'static str]) -> Metric {
        Metric { labels, ..self }
    }

    /// The name as Prometheus shows it.
    #[cfg(test)]
    pub(super) fn full_name(&self) -> String {
        let measure = match self.measure {
            Measure::Plain => "",
            Measure::Bytes => "_bytes",
            Measure::Seconds => "_seconds",
        };
        let kind = match self.kind {
            Kind::Counter => "_total",
            Kind::Gauge => "",
            Kind::Info => "_info",
        };
        format!("{}{measure}{kind}", self.name)
    }

    /// Writes the metric with its current samples, if it has any.
    pub(super) fn encode(
        &self,
        seen: Option<&Seen<'_>>,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let unit = match self.measure {
            Measure::Plain => None,
            Measure::Bytes => Some(Unit::Bytes),
            Measure::Seconds => Some(Unit::Seconds),
        };
        let kind = match self.kind {
            Kind::Counter => MetricType::Counter,
            Kind::Gauge => MetricType::Gauge,
            Kind::Info => MetricType::Info,
        };
        if matches!(self.source, Source::Node(_)) && seen.is_none() {
            return Ok(());
        }
        let encoder = encoder.encode_descriptor(self.name, self.help, unit.as_ref(), kind)?;
        let mut out = Samples { encoder, metric: *self };
        match (self.source, seen) {
            (Source::Node(read), Some(seen)) => read(seen, &mut out),
            (Source::Node(_), None) => Ok(()),
            (Source::Always(read), seen) => read(seen, &mut out),
        }
    }
}

/// A value.
#[derive(Clone, Copy)]
pub(super) enum Number {
    Whole(u64),
    Real(f64),
}

impl From<u64> for Number {
    fn from(value: u64) -> Number {
        Number::Whole(value)
    }
}

impl From<usize> for Number {
    fn from(value: usize) -> Number {
        Number::Whole(value as u64)
    }
}

impl From<bool> for Number {
    fn from(value: bool) -> Number {
        Number::Whole(u64::from(value))
    }
}

impl From<f64> for Number {
    fn from(value: f64) -> Number {
        Number::Real(value)
    }
}

/// A sum of per-worker counts, which can briefly be negative while they change.
impl From<i64> for Number {
    fn from(value: i64) -> Number {
        Number::Whole(u64::try_from(value).unwrap_or(0))
    }
}

/// Converts milliseconds to seconds.
pub(super) fn seconds(millis: u64) -> f64 {
    millis as f64 / 1_000.0
}

/// Receives the samples of one metric.
pub(super) struct Samples<'a> {
    encoder: MetricEncoder<'a>,
    metric: Metric,
}

impl Samples<'_> {
    /// Writes the sample of a metric without labels.
    pub(super) fn put(&mut self, value: impl Into<Number>) -> fmt::Result {
        put(&mut self.encoder, self.metric.kind, value.into())
    }

    /// Writes a sample. `values` are the label values, in the order in which the labels are
    /// declared.
    pub(super) fn put_for(&mut self, values: &[&str], value: impl Into<Number>) -> fmt::Result {
        debug_assert_eq!(values.len(), self.metric.labels.len(), "{}", self.metric.name);
        let labels: Vec<(&str, &str)> =
            self.metric.labels.iter().copied().zip(values.iter().copied()).collect();
        if self.metric.kind == Kind::Info {
            return self.encoder.encode_info(&labels);
        }
        put(&mut self.encoder.encode_family(&labels)?, self.metric.kind, value.into())
    }

    /// Writes 1 for the current state and 0 for the others. The state is the last label.
    pub(super) fn put_state(&mut self, values: &[&str], all: &[&str], now: &str) -> fmt::Result {
        for state in all {
            self.put_for(&[values, &[state]].concat(), *state == now)?;
        }
        Ok(())
    }
}

fn put(encoder: &mut MetricEncoder<'_>, kind: Kind, value: Number) -> fmt::Result {
    const NONE: Option<&Exemplar<NoLabelSet, f64>> = None;
    match (kind, value) {
        (Kind::Counter, Number::Whole(value)) => encoder.encode_counter(&value, NONE),
        (Kind::Counter, Number::Real(value)) => encoder.encode_counter(&value, NONE),
        (_, Number::Whole(value)) => encoder.encode_gauge(&value),
        (_, Number::Real(value)) => encoder.encode_gauge(&value),
    }
}
