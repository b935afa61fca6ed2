//! A node's load and resource use in steps of five seconds, for the console's plots.
//!
//! A node's report has its latest step, and a history link the whole hour.

use std::collections::VecDeque;

use serde::ser::{Serialize, SerializeMap as _, Serializer};
use trefoil_wire::resp::client::Value;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use crate::record::Record;
pub use crate::steps::STEP_MS;
use crate::steps::STEPS;

/// The names of a step's values, in the order of a history link. Add new ones at the end.
pub const MEASURES: [&str; 13] = [
    "commands-per-s",
    "errors-per-s",
    "hits-per-s",
    "misses-per-s",
    "evictions-per-s",
    "p50-us",
    "p99-us",
    "p999-us",
    "memory",
    "memory-limit",
    "disk",
    "disk-limit",
    "refuses-writes",
];

/// One step.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Its start, in Unix milliseconds: a multiple of [`STEP_MS`].
    pub at_ms: u64,
    /// In the order of [`MEASURES`]. NaN is unknown, such as the latency of no commands.
    pub values: [f64; MEASURES.len()],
}

impl Load {
    /// The names and values of the measures that are known.
    pub fn known(&self) -> impl Iterator<Item = (&'static str, f64)> {
        MEASURES.into_iter().zip(self.values).filter(|(_, value)| value.is_finite())
    }

    pub(crate) fn of_report(fields: &Value) -> Option<Load> {
        let fields = Record::new(fields);
        let values = MEASURES.map(|name| fields.text(name).parse().unwrap_or(f64::NAN));
        Some(Load { at_ms: fields.number("at-ms")?, values })
    }

    fn decode(bytes: &[u8]) -> Option<Load> {
        let ([at_ms, sent @ ..], []) = bytes.as_chunks() else { return None };
        let value = |at: usize| sent.get(at).map_or(f64::NAN, |it| f64::from_le_bytes(*it));
        Some(Load { at_ms: u64::from_le_bytes(*at_ms), values: std::array::from_fn(value) })
    }
}

impl Serialize for Load {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("at-ms", &self.at_ms)?;
        for (name, value) in MEASURES.iter().zip(&self.values) {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

/// At most an hour of one node's steps, oldest first.
#[derive(Clone, Default, Debug)]
pub struct LoadHistory(VecDeque<Load>);

impl LoadHistory {
    /// Records the averages of a period in each step that it covers, except the one in progress.
    /// Steps after it are dropped, which exist if the time was set back.
    pub fn record(&mut self, since_ms: u64, now_ms: u64, values: [f64; MEASURES.len()]) {
        let end = now_ms / STEP_MS;
        let oldest = end.saturating_sub(STEPS as u64);
        let first = (since_ms / STEP_MS).clamp(oldest, end);
        self.0.retain(|load| (oldest..first).contains(&(load.at_ms / STEP_MS)));
        self.0.extend((first..end).map(|step| Load { at_ms: step * STEP_MS, values }));
    }

    /// The newest step.
    #[must_use]
    pub fn latest(&self) -> Option<Load> {
        self.0.back().copied()
    }

    /// The second message of a history link: a RESP array with a bulk string for each step.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = ReplyBuf::new();
        let mut reply = Reply::new(&mut out, Protocol::Resp3);
        reply.array(self.0.len());
        for Load { at_ms, values } in &self.0 {
            let values = values.map(f64::to_le_bytes);
            reply.bulk(&[&at_ms.to_le_bytes(), values.as_flattened()].concat());
        }
        out.into_bytes()
    }

    /// Decodes another node's history, without the steps that this release cannot read.
    #[must_use]
    pub fn decode(message: &Value) -> Option<LoadHistory> {
        let steps = message.as_elements()?.iter().filter_map(|it| Load::decode(it.as_bytes()?));
        Some(LoadHistory(steps.take(STEPS).collect()))
    }

    /// The hour that starts with the step numbered `first`.
    pub(crate) fn columns(&self, name: &str, first: u64) -> LoadColumns {
        let mut columns = MEASURES.map(|_| vec![f64::NAN; STEPS]);
        for load in &self.0 {
            let at = (load.at_ms / STEP_MS).checked_sub(first).filter(|at| *at < STEPS as u64);
            let Some(at) = at else { continue };
            for (column, value) in columns.iter_mut().zip(load.values) {
                column[at as usize] = value;
            }
        }
        LoadColumns { name: name.into(), columns }
    }
}

/// A node's `name` and an array for each measure. JSON has null for an unknown value.
#[derive(Debug)]
pub(crate) struct LoadColumns {
    name: String,
    columns: [Vec<f64>; MEASURES.len()],
}

impl Serialize for LoadColumns {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("name", &self.name)?;
        for (name, column) in MEASURES.iter().zip(&self.columns) {
            map.serialize_entry(name, column)?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use trefoil_wire::resp::client::decode;

    use super::*;

    #[test]
    fn a_history_fills_pauses_keeps_an_hour_and_survives_a_link() {
        let mut history = LoadHistory::default();
        // The steps of a period and its value; then the first step, and the values from there on.
        for (since, now, value, first, expected) in [
            (10, 11, 1.0, 10, vec![1.0]),
            (11, 14, 2.0, 10, vec![1.0, 2.0, 2.0, 2.0]),
            (14, 12, 3.0, 10, vec![1.0, 2.0]),
            (12, 9_000, 4.0, 9_000 - STEPS as u64, vec![4.0; STEPS]),
        ] {
            history.record(since * STEP_MS + 500, now * STEP_MS + 500, [value; MEASURES.len()]);
            let (message, _) = decode(&history.encode()).expect("RESP").expect("complete");
            let received = LoadHistory::decode(&message).expect("an array");
            let [column, ..] = received.columns("a", first).columns;
            assert_eq!(received.0.len(), expected.len());
            assert_eq!(column[..expected.len()], expected);
        }
        let short = Load::decode(&[0; 16]).expect("an earlier release may send fewer values");
        assert_eq!((short.known().count(), Load::decode(&[0; 9]).is_none()), (1, true));
    }
}
