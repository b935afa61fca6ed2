//! The payloads of `Inspect` messages: the hash version, then a query or an answer in postcard.

use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::{TABLES, Table};
use trefoil_store::sample::HASH_VERSION;

use crate::merging::state::passes::KeyName;

pub(super) const BUCKETS_MAX: u32 = 16_384;

/// Some stripes of all tables, whose keys are divided into buckets by a hash of their names.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Scope {
    pub(super) stripes: Range<u16>,
    /// The bitmap of the shards to include.
    pub(super) shards: u64,
    pub(super) buckets: u32,
}

/// A position in one member's scan of a scope. Each member orders a stripe's keys differently.
/// A scan starts at the default.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) table: Table,
    pub(super) stripe: u16,
    pub(super) place: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Query {
    /// Asks for each bucket's sum of the hashes of its keys and values.
    Sums(Scope),
    /// Asks for a page of the keys in some buckets, which are in ascending order.
    Names {
        scope: Scope,
        buckets: Vec<u32>,
        from: Cursor,
    },
    Samples(Vec<KeyName>),
}

impl Query {
    pub(super) fn is_valid(&self) -> bool {
        match self {
            Query::Sums(scope) | Query::Names { scope, .. } => {
                usize::from(scope.stripes.end) <= STRIPES
                    && (1..=BUCKETS_MAX).contains(&scope.buckets)
            }
            Query::Samples(keys) => keys.iter().all(|(table, _)| *table < TABLES),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Sums(Vec<u64>),
    Names {
        keys: Vec<KeyName>,
        /// The start of the next page, if there are more keys.
        next: Option<Cursor>,
    },
    Samples(Vec<Sample>),
    /// The member does not have all of the data, or could not lock it in time.
    Unavailable,
    /// The query is malformed or has another version.
    Unsupported,
}

/// One member's state of a key; see [`trefoil_store::txn::KeySample`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) token: String,
    /// The encoded version vector.
    pub(super) clock: Vec<u8>,
    /// The hash of the key and its value, or `None` if the key does not exist.
    pub(super) digest: Option<u64>,
}

pub(super) fn encode(payload: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(&(HASH_VERSION, payload)).expect("all lengths are known")
}

pub(super) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Option<T> {
    postcard::from_bytes(payload.strip_prefix(&[HASH_VERSION])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_keep_their_encoding() {
        let scope = Scope { stripes: 2..128, shards: 1, buckets: 64 };
        let from = Cursor { table: 3, stripe: 4, place: 5 };
        let query = Query::Names { scope, buckets: vec![9], from };
        assert_eq!(encode(&query), [1, 1, 2, 128, 1, 1, 64, 1, 9, 3, 4, 5]);
        assert_eq!(decode(&encode(&query)), Some(query));
        let sample = Sample { token: "t".into(), clock: vec![0], digest: Some(7) };
        assert_eq!(encode(&Answer::Samples(vec![sample])), [1, 2, 1, 1, b't', 1, 0, 1, 7]);
        assert_eq!(decode(&[1, 3]), Some(Answer::Unavailable));
        assert_eq!(decode::<Answer>(&[2, 3]), None);
    }
}
