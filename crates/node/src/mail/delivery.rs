//! A published message that is sent to one worker for its subscribers.
//!
//! The message is encoded once. RESP2 and RESP3 differ only in the first byte, so all subscribers
//! share the rest.

use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_replica::feed::outbox::CONFLICTS_CHANNEL;
use trefoil_replica::host::Audience;
use trefoil_status::reader::Reader;
use trefoil_store::crdt::Basis;
use trefoil_wire::resp::{Protocol, ReplyBuf, SharedBytes};

use crate::editors::PRESENCE_PREFIX;
use crate::mail::Address;

/// Messages shorter than this are copied into each connection's output. Longer ones are shared.
const SHARED_LEN_MIN: usize = 4_096;

/// The subscription that a message matched. The name is shared with the hub.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// A channel.
    Channel(Arc<[u8]>),
    /// A channel pattern.
    Pattern(Arc<[u8]>),
    /// A shard channel.
    ShardChannel(Arc<[u8]>),
}

/// The key that a message on one of the node's own channels is about.
pub(crate) enum Subject {
    /// The payload of a conflict, which ends with the key.
    Conflict(Box<[u8]>),
    /// The key of a document, for its editors' presence.
    Document(Box<[u8]>),
}

impl Subject {
    /// Other nodes and proxies receive these as ordinary messages, so only the channel marks them.
    pub(crate) fn of(channel: &[u8], payload: &[u8]) -> Option<Subject> {
        match channel.strip_prefix(PRESENCE_PREFIX) {
            Some(key) => Some(Subject::Document(key.into())),
            None => (channel == CONFLICTS_CHANNEL).then(|| Subject::Conflict(payload.into())),
        }
    }

    pub(crate) fn is_seen_by(&self, reader: &Reader<'_>) -> bool {
        match self {
            Subject::Conflict(payload) => reader.sees_conflict_message(payload),
            Subject::Document(key) => reader.sees_key(0, key),
        }
    }
}

/// A published message on its way to subscribers.
#[derive(Clone)]
pub struct Delivery {
    /// The recipients.
    pub to: Arc<Vec<Address>>,
    /// Narrows `to` for late messages, and those that differ between TLS and plain clients.
    pub(crate) audience: Audience,
    /// The message may be sent once this record is durable, and under a lease if the node needs
    /// one. `None` if it remains true even if this node's role changes.
    pub depends_on: Option<Lsn>,
    /// The message also waits for this, and is dropped if it is void.
    pub(crate) basis: Basis,
    /// The matching subscription. A client that has unsubscribed since does not get the message.
    pub(crate) source: Source,
    /// The encoded message after its header.
    pub(crate) body: SharedBytes,
    /// Set if only the readers of a key may get the message.
    pub(crate) subject: Option<Arc<Subject>>,
}

impl Delivery {
    /// The encoded message after its header.
    #[must_use]
    pub fn body(&self) -> &SharedBytes {
        &self.body
    }

    /// Appends the message to the output of a subscriber.
    pub(crate) fn write(&self, protocol: Protocol, out: &mut ReplyBuf) {
        let is_pattern = matches!(self.source, Source::Pattern(_));
        out.extend(match (protocol, is_pattern) {
            (Protocol::Resp2, false) => b"*3\r\n",
            (Protocol::Resp3, false) => b">3\r\n",
            (Protocol::Resp2, true) => b"*4\r\n",
            (Protocol::Resp3, true) => b">4\r\n",
        });
        if self.body.len() < SHARED_LEN_MIN {
            out.extend(&self.body);
        } else {
            out.extend_shared(&self.body);
        }
    }
}

/// Encodes the elements of a message, without the header.
pub(crate) fn encode(elements: &[&[u8]]) -> SharedBytes {
    let mut body = Vec::with_capacity(elements.iter().map(|element| element.len() + 16).sum());
    let mut digits = itoa::Buffer::new();
    for element in elements {
        body.push(b'$');
        body.extend_from_slice(digits.format(element.len()).as_bytes());
        body.extend_from_slice(b"\r\n");
        body.extend_from_slice(element);
        body.extend_from_slice(b"\r\n");
    }
    Arc::new(body)
}
