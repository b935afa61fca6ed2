//! Finds the keys of a stripe whose digests differ between its replicas.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use trefoil_wire::resp::client::Value;

use super::members::Members;
use super::resolve::Suspect;

/// Adds the stripe's differing keys to `suspects`, and returns how many replicas it compared.
pub(super) fn compare_stripe(
    members: &mut Members,
    stripe: u64,
    suspects: &mut Vec<Suspect>,
) -> Result<usize> {
    let stripe = stripe.to_string();
    let step = |index, verb: &'static str| (index, vec![verb.as_bytes(), stripe.as_bytes()]);
    let steps: Vec<_> = members.indexes().map(|index| step(index, "DIGEST")).collect();
    let replies = members.run(&steps)?.into_iter().enumerate();
    let (holders, digests): (Vec<usize>, Vec<i64>) =
        replies.filter_map(|(index, reply)| Some((index, reply.as_integer()?))).unzip();
    if digests.windows(2).all(|pair| pair[0] == pair[1]) {
        return Ok(holders.len());
    }
    let steps: Vec<_> = holders.iter().map(|index| step(*index, "KEYS")).collect();
    let lists = members.run(&steps)?;
    let mut keys = BTreeMap::<_, Vec<Option<i64>>>::new();
    for (at, list) in lists.iter().enumerate() {
        let elements = list.as_elements().context("a member sent no list of keys")?;
        for [db, key, digest] in elements.as_chunks::<3>().0 {
            let name = Value::as_integer(db).zip(key.as_bytes());
            let name = name.context("a member sent an invalid list of keys")?;
            keys.entry(name).or_insert_with(|| vec![None; lists.len()])[at] = digest.as_integer();
        }
    }
    keys.retain(|_, digests| digests.windows(2).any(|pair| pair[0] != pair[1]));
    suspects.extend(keys.into_keys().map(|(db, key)| Suspect::new(db, key, &holders)));
    Ok(holders.len())
}
