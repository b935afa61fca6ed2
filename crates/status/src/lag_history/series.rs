//! One node's record of lag: the highest value in each step of the last hour, and its encoding.

use std::collections::VecDeque;

use trefoil_clock::{NodeId, SortedMap};
use trefoil_wire::resp::client::Value;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

pub(super) use crate::steps::{STEP_MS, STEPS};

/// The interval between two samples.
pub const SAMPLE_MS: u64 = 1_000;
/// One for each member of the largest leaderless cluster.
pub(super) const SERIES_MAX: usize = 256;
const STEP_BYTES: usize = 9;

/// How well a node knows the lag that it records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Source {
    /// Its own lag, or that of a follower that is attached to it.
    Direct = 0,
    /// A conclusion from another node's messages or silence.
    Inferred = 1,
}

/// One node's lag at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sample {
    pub(super) node: NodeId,
    pub(super) source: Source,
    pub(super) ms: Option<u64>,
    pub(super) records: Option<u64>,
}

/// An optional number in four bytes, stored plus one. The default of 0 is unknown, which is less
/// than any number.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Amount(u32);

impl Amount {
    fn new(value: Option<u64>) -> Amount {
        Amount(value.map_or(0, |it| u32::try_from(it).unwrap_or(u32::MAX).saturating_add(1)))
    }

    pub(super) fn get(self) -> Option<u32> {
        self.0.checked_sub(1)
    }
}

/// The highest values among the samples of one step.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub(super) ms: Amount,
    pub(super) records: Amount,
    pub(super) samples: u8,
}

/// Consecutive steps, at most [`STEPS`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Series {
    /// The number of the first step: its Unix time divided by [`STEP_MS`].
    first: u64,
    steps: VecDeque<Step>,
}

impl Series {
    /// The steps with their numbers.
    pub(super) fn steps(&self) -> impl Iterator<Item = (u64, Step)> {
        (self.first..).zip(self.steps.iter().copied())
    }

    fn end(&self) -> u64 {
        self.first + self.steps.len() as u64
    }

    /// Drops the steps that are an hour older than `now`, and those after it, which exist if the
    /// time was set back.
    fn trim(&mut self, now: u64) {
        self.steps.truncate((now + 1).saturating_sub(self.first) as usize);
        while self.first + STEPS as u64 <= now && self.steps.pop_front().is_some() {
            self.first += 1;
        }
    }

    /// Call [`Series::trim`] first.
    fn add(&mut self, now: u64, sample: &Sample) {
        self.steps.resize((now - self.first) as usize + 1, Step::default());
        if let Some(step) = self.steps.back_mut() {
            step.ms = step.ms.max(Amount::new(sample.ms));
            step.records = step.records.max(Amount::new(sample.records));
            step.samples = step.samples.saturating_add(1);
        }
    }
}

/// The lag that one node has recorded, of itself and of others.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct History {
    pub(super) series: SortedMap<(NodeId, Source), Series>,
}

impl History {
    /// Adds the samples of one moment, and drops what is older than an hour.
    pub fn record(&mut self, now_ms: u64, samples: &[Sample]) {
        let now = now_ms / STEP_MS;
        self.series.retain(|_, series| {
            series.trim(now);
            !series.steps.is_empty()
        });
        for sample in samples {
            let key = (sample.node, sample.source);
            if self.series.contains_key(&key) || self.make_room(now) {
                let new = || Series { first: now, steps: VecDeque::with_capacity(STEPS) };
                self.series.entry(key).or_insert_with(new).add(now, sample);
            }
        }
    }

    /// At the limit, drops the series that ended first, unless all of them are still growing.
    fn make_room(&mut self, now: u64) -> bool {
        if self.series.len() >= SERIES_MAX {
            let ended = self.series.iter().filter(|(_, series)| series.end() < now);
            if let Some((&key, _)) = ended.min_by_key(|(_, series)| series.end()) {
                self.series.remove(&key);
            }
        }
        self.series.len() < SERIES_MAX
    }

    /// The first message of a history link: a RESP array with a bulk string for each series.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = ReplyBuf::new();
        let mut reply = Reply::new(&mut out, Protocol::Resp3);
        reply.array(self.series.len());
        for ((node, source), series) in &self.series {
            let first = series.first.to_le_bytes();
            let mut bytes = [&node.0.to_le_bytes()[..], &[*source as u8], &first].concat();
            for step in &series.steps {
                bytes.extend(step.ms.0.to_le_bytes());
                bytes.extend(step.records.0.to_le_bytes());
                bytes.push(step.samples);
            }
            reply.bulk(&bytes);
        }
        out.into_bytes()
    }

    /// Decodes another node's history, without the series that this release cannot read.
    #[must_use]
    pub fn decode(message: &Value) -> Option<History> {
        let rows = message.as_elements()?.iter().filter_map(|row| decode_series(row.as_bytes()?));
        Some(History { series: rows.take(SERIES_MAX).collect() })
    }
}

fn decode_series(bytes: &[u8]) -> Option<((NodeId, Source), Series)> {
    let (node, bytes) = bytes.split_first_chunk()?;
    let (source, bytes) = bytes.split_first()?;
    let (first, bytes) = bytes.split_first_chunk()?;
    let source = [Source::Direct, Source::Inferred].into_iter().find(|it| *it as u8 == *source)?;
    let (first, (steps, rest)) = (u64::from_le_bytes(*first), bytes.as_chunks::<STEP_BYTES>());
    if !rest.is_empty() || steps.len() > STEPS || first > u64::MAX / STEP_MS {
        return None;
    }
    let step = |&[a, b, c, d, e, f, g, h, samples]: &[u8; STEP_BYTES]| Step {
        ms: Amount(u32::from_le_bytes([a, b, c, d])),
        records: Amount(u32::from_le_bytes([e, f, g, h])),
        samples,
    };
    let series = Series { first, steps: steps.iter().map(step).collect() };
    Some(((NodeId(u128::from_le_bytes(*node)), source), series))
}
