//! Builds the tree of prefixes from samples of keys.
//!
//! A key that was sampled with the probability p stands for 1/p keys (the Horvitz-Thompson
//! estimator), so samples of different nodes need no common threshold.

use std::cmp::Reverse;

use serde::Serialize;

use super::Estimate;
use crate::key::escape;

/// A prefix ends with one of these.
const SEPARATORS: &[u8] = b":/|.-_#";
const ROWS_MAX: usize = 24;
const CHILDREN_MAX: usize = 10;
/// Below the top level, a prefix needs this fraction of its parent.
const ONE_IN_PARENT: u64 = 100;

/// A sampled key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sampled {
    pub(super) db: u8,
    /// The start of its name, after the prefix that was asked for.
    pub(super) name: Vec<u8>,
    pub(super) bytes: u64,
    /// A key of this size was certain to be sampled.
    pub(super) threshold: u64,
}

impl Sampled {
    /// The number of keys that it stands for.
    fn weight(&self) -> f64 {
        (self.threshold as f64 / self.bytes.max(1) as f64).max(1.0)
    }
}

/// A row of the tree. The errors are two standard deviations, for 95% confidence.
#[derive(Debug, Serialize)]
pub struct Prefix {
    /// Escaped. `None` in the last row, which has the keys that are under no other.
    pub prefix: Option<String>,
    pub db: Option<u8>,
    /// The parent of a row is the last one before it that is less deep.
    pub depth: usize,
    pub bytes: Estimate,
    pub keys: Estimate,
}

/// The sampled keys that share their database and the first `len` bytes.
struct Group<'a> {
    keys: &'a [Sampled],
    len: usize,
    depth: usize,
    bytes: Estimate,
}

impl Group<'_> {
    fn start(&self) -> (u8, &[u8]) {
        (self.keys[0].db, &self.keys[0].name[..self.len])
    }
}

/// The most that one sampled key stands for. It is 0 if every key was sampled.
#[derive(Clone, Copy)]
struct Resolution {
    bytes: f64,
    keys: f64,
}

impl Resolution {
    fn of(sample: &[Sampled]) -> Resolution {
        let partial = sample.iter().filter(|it| it.threshold > it.bytes);
        partial.fold(Resolution { bytes: 0.0, keys: 0.0 }, |most, key| Resolution {
            bytes: most.bytes.max(key.threshold as f64),
            keys: most.keys.max(key.weight()),
        })
    }

    fn bytes<'a>(self, keys: impl IntoIterator<Item = &'a Sampled>) -> Estimate {
        estimate(keys.into_iter().map(|it| (it.bytes as f64, it.weight())), self.bytes)
    }

    fn keys<'a>(self, keys: impl IntoIterator<Item = &'a Sampled>) -> Estimate {
        estimate(keys.into_iter().map(|it| (1.0, it.weight())), self.keys)
    }
}

/// Estimates a sum from the amount and the weight of each sampled key.
fn estimate(keys: impl Iterator<Item = (f64, f64)>, resolution: f64) -> Estimate {
    // Keys worth three samples are all missed one time in twenty (the rule of three). So a prefix
    // whose sampled keys are all large is not exact either.
    let (mut sum, mut variance) = (0.0, (1.5 * resolution).powi(2));
    for (amount, weight) in keys {
        sum += amount * weight;
        variance += amount * amount * weight * (weight - 1.0);
    }
    Estimate { value: f64::round(sum) as u64, error: (2.0 * variance.sqrt()).ceil() as u64 }
}

/// A key's database, and its name up to the first separator after `len` bytes.
fn next_prefix(key: &Sampled, len: usize) -> Option<(u8, &[u8])> {
    let at = key.name[len..].iter().position(|byte| SEPARATORS.contains(byte))?;
    Some((key.db, &key.name[..=len + at]))
}

/// Adds the prefixes of `keys` that are longer than `len`, each before its children.
fn add_groups<'a>(
    keys: &'a [Sampled],
    (len, depth): (usize, usize),
    resolution: Resolution,
    out: &mut Vec<Group<'a>>,
) {
    let parent = resolution.bytes(keys).value;
    let group = |keys: &'a [Sampled]| {
        let (first, last) = (keys.first()?, keys.last()?);
        let mut len = next_prefix(first, len)?.1.len();
        // A prefix with only one child is shown as that child.
        while let Some(next) = next_prefix(first, len)
            && keys.len() > 1
            && next_prefix(last, len) == Some(next)
        {
            len = next.1.len();
        }
        let bytes = resolution.bytes(keys);
        // A few sampled keys with a prefix of their own are chance.
        let is_certain = bytes.error <= bytes.value / 2;
        let matters = depth == 0 || (keys.len() > 1 && bytes.value >= parent / ONE_IN_PARENT);
        (is_certain && matters).then_some(Group { keys, len, depth, bytes })
    };
    let runs = keys.chunk_by(|one, other| next_prefix(one, len) == next_prefix(other, len));
    let mut groups = Vec::from_iter(runs.filter_map(group));
    groups.sort_by_key(|it| Reverse(it.bytes.value));
    for group @ Group { keys, len, .. } in groups.into_iter().take(CHILDREN_MAX) {
        out.push(group);
        add_groups(keys, (len, depth + 1), resolution, out);
    }
}

/// The largest prefixes under `root`, each before its children.
pub(super) fn tree(root: &[u8], mut sample: Vec<Sampled>) -> Vec<Prefix> {
    sample.sort_unstable();
    let (mut groups, resolution) = (Vec::new(), Resolution::of(&sample));
    add_groups(&sample, (0, 0), resolution, &mut groups);
    // No child is larger than its parent or comes before it, so a parent is never dropped first.
    let mut ranked = Vec::from_iter(groups.into_iter().enumerate());
    ranked.sort_by_key(|(_, group)| Reverse(group.bytes.value));
    ranked.truncate(ROWS_MAX);
    ranked.sort_by_key(|(at, _)| *at);
    let row = |(_, group): &(usize, Group<'_>)| Prefix {
        prefix: Some(escape(&[root, group.start().1].concat())),
        db: Some(group.start().0),
        depth: group.depth,
        bytes: group.bytes,
        keys: resolution.keys(group.keys),
    };
    let mut rows = Vec::from_iter(ranked.iter().map(row));
    let is_listed = |key: &Sampled| {
        let mut starts = ranked.iter().map(|(_, group)| group.start());
        starts.any(|(db, start)| key.db == db && key.name.starts_with(start))
    };
    let others = Vec::from_iter(sample.iter().filter(|key| !is_listed(key)));
    if !others.is_empty() {
        let bytes = resolution.bytes(others.iter().copied());
        let keys = resolution.keys(others);
        rows.push(Prefix { prefix: None, db: None, depth: 0, bytes, keys });
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_has_the_prefixes_that_the_sample_supports() {
        let key =
            |db, name: String, bytes| Sampled { db, name: name.into(), bytes, threshold: 500 };
        let mut sample = vec![key(0, "big".into(), 700), key(1, "user:1:cart".into(), 9_000)];
        sample.extend((0..100).map(|at| key(0, format!("user:{at}:name"), 100)));
        sample.extend((0..90).map(|at| key(0, format!("app/tenant-{}:{at}", at % 3 / 2), 1_000)));
        let rows = tree(b"x:", sample);
        let row = |it: &Prefix| {
            let Prefix { prefix, db, depth, bytes, keys } = it;
            let (prefix, db) = (prefix.as_deref().unwrap_or("other"), db.unwrap_or(9));
            format!(
                "{depth} {db} {prefix} {}~{} {}~{}",
                bytes.value, bytes.error, keys.value, keys.error
            )
        };
        let expected = [
            "0 0 x:app/tenant- 90000~1500 90~15",
            "1 0 x:app/tenant-0: 60000~1500 60~15",
            "1 0 x:app/tenant-1: 30000~1500 30~15",
            "0 0 x:user: 50000~9070 500~91",
            "0 1 x:user: 9000~1500 1~15",
            "0 9 other 700~1500 1~15",
        ];
        assert_eq!(Vec::from_iter(rows.iter().map(row)), expected);
    }
}
