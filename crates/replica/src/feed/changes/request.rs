//! A request for the changes in one log, and its answer. Both can travel between nodes.
//!
//! A node sends `CHANGES READ PART request` on a forwarding link. Clients cannot send this form.
//! The reply is an array of two strings: the encoded [`Fetched`], and its events.

use serde::{Deserialize, Serialize};
use trefoil_store::slot::SLOTS;

use super::{Databases, Encoded};
use crate::feed::change_slots::Part;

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
    /// Every change of any key has an event, which only names the key.
    #[serde(skip)]
    pub is_keys_only: bool,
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
    /// A query for keys has passed every record that the log had when the request arrived.
    #[serde(skip)]
    pub(super) is_caught_up: bool,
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
        Query {
            pattern: None,
            count: 1_000,
            bytes: 1 << 20,
            is_resp3: true,
            appending_slot: None,
            is_keys_only: false,
        }
    }
}

impl Request {
    /// The bytes for another node.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_with_flag(self, self.query.as_ref().is_some_and(|query| query.is_keys_only))
    }

    /// Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Request> {
        let is_valid = |it: &Request| it.part.is_valid() && it.copied.max(it.copy_end) <= SLOTS;
        let (mut request, flag) = decode_with_flag(bytes).filter(|(it, _)| is_valid(it))?;
        if let Some(query) = &mut request.query {
            query.bytes = query.bytes.min(Query::default().bytes);
            query.is_keys_only = flag;
        }
        Some(request)
    }
}

impl Fetched {
    /// The bytes of everything but the events.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_with_flag(self, self.is_caught_up)
    }

    /// Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(bytes: &[u8], events: Vec<u8>) -> Option<Fetched> {
        let (fetched, is_caught_up) = decode_with_flag(bytes)?;
        Some(Fetched { events: events.into(), is_caught_up, ..fetched })
    }
}

/// Appends a flag only if it is set.
fn encode_with_flag(message: &impl Serialize, flag: bool) -> Vec<u8> {
    let mut bytes = postcard::to_vec(message).expect("it has no maps of unknown size");
    bytes.extend(flag.then_some(1));
    bytes
}

fn decode_with_flag<'b, T: Deserialize<'b>>(bytes: &'b [u8]) -> Option<(T, bool)> {
    let (message, rest) = postcard::take_from_bytes(bytes).ok()?;
    Some((message, rest.first() == Some(&1)))
}
