//! Counts the commands, time and bytes of the busiest names in bounded memory.
//!
//! This is the Space-Saving algorithm of Metwally, Agrawal and El Abbadi (ICDT 2005), for three
//! metrics at once and with evictions in batches. Tables of workers and of nodes can be merged.
//!
//! Invariant: in each metric, the true total of a listed name is between `seen` and
//! `seen + missed`, and that of any other name is at most `floor`.

use std::array::from_fn;
use std::cmp::Reverse;
use std::collections::HashMap;

use trefoil_wire::resp::Reply;
use trefoil_wire::resp::client::Value;

use super::Estimate;
use crate::record::number;

/// An eviction keeps this many names for each metric. The error is then at most the metric's total
/// divided by this.
const KEPT: usize = 256;
/// Twice as many as can be kept, so that evictions are rare.
const NAMES_MAX: usize = 2 * KEPT * Metric::ALL.len();

/// What is counted. It is an index into a [`Cost`].
#[derive(Clone, Copy, Debug)]
pub enum Metric {
    Commands,
    Nanos,
    /// Of requests and replies.
    Bytes,
}

impl Metric {
    const ALL: [Metric; 3] = [Metric::Commands, Metric::Nanos, Metric::Bytes];
}

/// An amount of each [`Metric`].
pub type Cost = [u64; 3];

#[inline]
fn sum(one: Cost, other: Cost) -> Cost {
    from_fn(|at| one[at].saturating_add(other[at]))
}

#[derive(Clone, Copy, Debug)]
struct Counter {
    seen: Cost,
    /// The most that the name can have had while it was not listed.
    missed: Cost,
}

/// A table of the names that have the highest cost.
#[derive(Clone, Default, Debug)]
pub struct HeavyHitters {
    names: HashMap<Box<[u8]>, Counter>,
    floor: Cost,
}

impl HeavyHitters {
    // This crate is not optimized in a release build, so commands need their own copy.
    #[inline]
    pub fn add(&mut self, name: &[u8], cost: Cost) {
        if let Some(counter) = self.names.get_mut(name) {
            counter.seen = sum(counter.seen, cost);
            return;
        }
        if self.names.len() >= NAMES_MAX {
            self.shrink(KEPT);
        }
        self.names.insert(name.into(), Counter { seen: cost, missed: self.floor });
    }

    /// Keeps only the names that may be among the first `count` in some metric.
    #[inline]
    pub fn shrink(&mut self, count: usize) {
        if self.names.len() <= count {
            return;
        }
        let mut bounds = Vec::from_iter(self.names.values().map(|it| sum(it.seen, it.missed)));
        let cutoff: Cost =
            from_fn(|at| bounds.select_nth_unstable_by_key(count, |it| Reverse(it[at])).1[at]);
        self.names.retain(|_, counter| {
            let most = sum(counter.seen, counter.missed);
            let stays = most.iter().zip(cutoff).any(|(most, cutoff)| *most > cutoff);
            if !stays {
                self.floor = from_fn(|at| self.floor[at].max(most[at]));
            }
            stays
        });
    }

    /// Adds the table of other commands.
    pub fn merge(&mut self, mut other: HeavyHitters) {
        for (name, own) in &mut self.names {
            let unlisted = Counter { seen: Cost::default(), missed: other.floor };
            let Counter { seen, missed } = other.names.remove(name).unwrap_or(unlisted);
            *own = Counter { seen: sum(own.seen, seen), missed: sum(own.missed, missed) };
        }
        for (name, Counter { seen, missed }) in other.names {
            self.names.insert(name, Counter { seen, missed: sum(missed, self.floor) });
        }
        self.floor = sum(self.floor, other.floor);
    }

    /// The names, with what each is certain to have had of a metric, the most first.
    #[must_use]
    pub fn ranking(&self, metric: Metric) -> Vec<(&[u8], u64)> {
        let seen = self.names.iter().map(|(name, it)| (&**name, it.seen[metric as usize]));
        let mut ranking = Vec::from_iter(seen);
        ranking.sort_unstable_by_key(|(name, seen)| (Reverse(*seen), *name));
        ranking
    }

    /// The middle of the range in which a name's total is.
    pub(super) fn estimate(&self, name: &[u8], metric: Metric) -> Estimate {
        let unlisted = Counter { seen: Cost::default(), missed: self.floor };
        let Counter { seen, missed } = self.names.get(name).unwrap_or(&unlisted);
        let (seen, missed) = (seen[metric as usize], missed[metric as usize]);
        Estimate { value: seen.saturating_add(missed / 2), error: missed.div_ceil(2) }
    }

    /// Writes an array: the floor, and then for each name an array of it, `seen` and `missed`.
    pub fn write(&self, reply: &mut Reply<'_>) {
        let write_cost = |reply: &mut Reply<'_>, cost: Cost| {
            reply.array(cost.len());
            cost.into_iter().for_each(|amount| reply.integer(amount.cast_signed()));
        };
        reply.array(1 + self.names.len());
        write_cost(reply, self.floor);
        for (name, counter) in &self.names {
            reply.array(3);
            reply.bulk(name);
            write_cost(reply, counter.seen);
            write_cost(reply, counter.missed);
        }
    }

    pub(super) fn decode(value: &Value) -> Option<HeavyHitters> {
        let cost = |value: &Value| {
            let [commands, nanos, bytes, ..] = value.as_elements()? else { return None };
            Some([number(commands)?, number(nanos)?, number(bytes)?])
        };
        let row = |row: &Value| {
            let [name, seen, missed] = row.as_elements()? else { return None };
            Some((name.as_bytes()?.into(), Counter { seen: cost(seen)?, missed: cost(missed)? }))
        };
        let (floor, rows) = value.as_elements()?.split_first()?;
        let names = rows.iter().map(row).collect::<Option<_>>()?;
        Some(HeavyHitters { names, floor: cost(floor)? })
    }
}

#[cfg(test)]
mod tests {
    use trefoil_wire::resp::client::decode;
    use trefoil_wire::resp::{Protocol, ReplyBuf};

    use super::*;

    #[test]
    fn true_totals_stay_within_the_stated_error_across_evictions_and_merges() {
        let (mut merged, mut truth) = (HeavyHitters::default(), HashMap::<String, Cost>::new());
        for node in 0..2u64 {
            let mut table = HeavyHitters::default();
            for at in 0..20_000u64 {
                // One name turns busy only after it has been evicted, and only on one node.
                let (name, cost) = match at % 50 {
                    0 if at == 0 || (at > 10_000 && node == 1) => ("late".into(), [1, 100, 10]),
                    1 if at == 10_001 => ("large".into(), [1, 100, 100_000]),
                    _ => (format!("{}", at * 7_919 % 6_000), [1, 100 + at % 7, 10]),
                };
                table.add(name.as_bytes(), cost);
                let total = truth.entry(name).or_default();
                *total = sum(*total, cost);
            }
            assert!(table.names.len() <= NAMES_MAX && table.floor[0] <= 20_000 / KEPT as u64);
            table.shrink(20);
            let mut out = ReplyBuf::new();
            table.write(&mut Reply::new(&mut out, Protocol::Resp2));
            let (reply, _) = decode(&out.into_bytes()).expect("RESP").expect("complete");
            merged.merge(HeavyHitters::decode(&reply).expect("a table"));
        }
        assert_eq!(merged.ranking(Metric::Commands)[0].0, b"late");
        assert_eq!(merged.ranking(Metric::Bytes)[0].0, b"large");
        for (name, total) in truth {
            for metric in Metric::ALL {
                let Estimate { value, error } = merged.estimate(name.as_bytes(), metric);
                assert!(value.abs_diff(total[metric as usize]) <= error, "{name} {metric:?}");
            }
        }
    }
}
