//! A request for the changes in one log, and its answer. Both can travel between nodes.

use serde::{Deserialize, Serialize};
use trefoil_store::slot::SLOTS;

use super::{Databases, Encoded};
use crate::change_slots::Part;

/// What a client wants of the feed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Query {
    /// The glob pattern that keys must match.
    pub pattern: Option<Vec<u8>>,
    /// A batch ends with the transaction that reaches this many events.
    pub count: usize,
    /// The same for the bytes of its events.
    pub bytes: usize,
    /// Events are RESP3 maps instead of flat arrays.
    pub is_resp3: bool,
    /// The id of the slot with INTO that reads. Events that would let such slots feed themselves
    /// or each other are left out.
    pub appending_slot: Option<u64>,
}

/// Asks a node to advance one part of a cursor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub(super) part: Part,
    /// `None` asks for the end of the log or, if the part awaits a shard, for a check of that
    /// migration.
    pub(super) query: Option<Query>,
    /// The hash slot that the snapshot has reached, and up to which it may continue from this log.
    pub(super) copied: u16,
    pub(super) copy_end: u16,
}

/// The answer to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Fetched {
    pub(super) part: Part,
    pub(super) copied: u16,
    /// Another request would make progress at once.
    pub(super) has_more: bool,
    pub(super) count: usize,
    /// The events in RESP. They travel beside the other fields.
    #[serde(skip)]
    pub events: Encoded,
}

/// The caller's side of one fetch.
pub struct Reading<'r> {
    /// Whether the reader's ACL allows a key.
    pub may_read: &'r dyn Fn(&[u8]) -> bool,
    /// The databases that it allows.
    pub databases: Databases,
    /// Pauses briefly for a commit or the exclusive gate. It returns false to give up.
    pub wait: &'r mut dyn FnMut() -> bool,
    /// Whether the batch should end now, so that a slow node still replies before a timeout.
    pub is_late: &'r dyn Fn() -> bool,
    /// Unix milliseconds.
    pub now_ms: u64,
}

impl Default for Query {
    fn default() -> Query {
        Query { pattern: None, count: 1_000, bytes: 1 << 20, is_resp3: true, appending_slot: None }
    }
}

impl Request {
    /// The bytes for another node.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("a request has no maps of unknown size")
    }

    /// Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Request> {
        let is_valid = |it: &Request| it.part.is_valid() && it.copied.max(it.copy_end) <= SLOTS;
        let mut request = postcard::from_bytes(bytes).ok().filter(is_valid)?;
        if let Some(query) = &mut request.query {
            query.bytes = query.bytes.min(Query::default().bytes);
        }
        Some(request)
    }
}

impl Fetched {
    /// The bytes of everything but the events.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("an answer has no maps of unknown size")
    }

    /// Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(bytes: &[u8], events: Vec<u8>) -> Option<Fetched> {
        Some(Fetched { events: events.into(), ..postcard::from_bytes(bytes).ok()? })
    }
}
