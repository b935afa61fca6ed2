//! The gossip datagram: a kind byte, the 16-byte cluster id (zero if unknown), and the content.
//!
//! The caller authenticates datagrams and separates them from other traffic. Input is untrusted,
//! and a datagram that does not decode exactly is rejected.

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, NodeId};

use super::identity::Identity;
use super::record::{NodeRecord, RecordVersion};

/// The largest datagram that is sent or accepted.
pub const DATAGRAM_BYTES_MAX: usize = 1_200;

/// The size of the kind and the cluster id.
pub(super) const ENVELOPE_BYTES: usize = 17;

/// The most entries in a digest. That many just fit with the largest ids and versions.
pub(super) const DIGEST_ENTRIES_MAX: usize = 28;

/// The space for records in one datagram.
pub(super) const RECORDS_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - ENVELOPE_BYTES - 60;

const KIND_SWIM: u8 = 1;
const KIND_EXTENSION: u8 = 2;

/// An inclusive range of node ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct IdRange {
    pub(super) first: NodeId,
    pub(super) last: NodeId,
}

impl IdRange {
    pub(super) const ALL: IdRange = IdRange { first: NodeId(0), last: NodeId(u128::MAX) };
}

/// The messages that Trefoil adds to SWIM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Body {
    /// Asks for the identity of the node at an address.
    Seek {
        /// Echoed in the reply.
        nonce: u64,
    },
    /// The reply to `Seek`.
    Here {
        /// The request's nonce.
        nonce: u64,
        /// The responder.
        identity: Identity,
    },
    /// Notifies a suspect, so that it can refute the suspicion.
    Suspected {
        /// The node that raised the suspicion.
        by: Identity,
        /// The suspect.
        suspect: Identity,
        /// The suspected SWIM incarnation.
        incarnation: u16,
    },
    /// The sender's record versions in a range of ids.
    Digest {
        /// The range.
        range: IdRange,
        /// The versions, in order of id.
        held: Vec<(NodeId, RecordVersion)>,
    },
    /// Requests the records of some nodes.
    Want {
        /// The nodes.
        ids: Vec<NodeId>,
    },
    /// Records of members that the sender considers alive.
    Records {
        /// The records.
        records: Vec<NodeRecord>,
        /// The part of the range that did not fit, for the receiver to request next.
        rest: Option<IdRange>,
    },
}

/// The content of a datagram.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Content<'a> {
    /// A message for foca.
    Swim(&'a [u8]),
    /// One of Trefoil's own messages.
    Extension(Body),
}

/// Decodes a datagram into its cluster id and content. Returns `None` if it is malformed.
pub(super) fn decode(datagram: &[u8]) -> Option<(Option<ClusterId>, Content<'_>)> {
    if datagram.len() > DATAGRAM_BYTES_MAX {
        return None;
    }
    let (kind, rest) = datagram.split_first()?;
    let (cluster, content) = rest.split_first_chunk::<16>()?;
    let cluster = Some(ClusterId(u128::from_be_bytes(*cluster))).filter(|id| id.0 != 0);
    let content = match *kind {
        KIND_SWIM => Content::Swim(content),
        KIND_EXTENSION => match postcard::take_from_bytes(content) {
            Ok((body, [])) => Content::Extension(body),
            _ => return None,
        },
        _ => return None,
    };
    Some((cluster, content))
}

/// Encodes a datagram.
pub(super) fn encode(cluster: Option<ClusterId>, content: &Content<'_>) -> Vec<u8> {
    let (kind, content) = match content {
        Content::Swim(bytes) => (KIND_SWIM, bytes.to_vec()),
        Content::Extension(body) => {
            (KIND_EXTENSION, postcard::to_vec(body).expect("a body is plain data"))
        }
    };
    let mut datagram = Vec::with_capacity(ENVELOPE_BYTES + content.len());
    datagram.push(kind);
    datagram.extend(cluster.map_or(0, |id| id.0).to_be_bytes());
    datagram.extend(content);
    debug_assert!(datagram.len() <= DATAGRAM_BYTES_MAX, "a datagram keeps to its length");
    datagram
}

#[cfg(test)]
mod tests {
    use super::super::identity::Generation;
    use super::*;

    #[test]
    fn the_longest_digest_fits() {
        let version = RecordVersion { generation: Generation(u64::MAX), counter: u64::MAX };
        let held = vec![(NodeId(u128::MAX), version); DIGEST_ENTRIES_MAX];
        let range = IdRange { first: NodeId(u128::MAX), last: NodeId(u128::MAX) };
        let body = Content::Extension(Body::Digest { range, held });
        let datagram = encode(Some(ClusterId(1)), &body);
        assert!(datagram.len() <= DATAGRAM_BYTES_MAX, "{}", datagram.len());
        assert_eq!(decode(&datagram), Some((Some(ClusterId(1)), body)));
    }

    #[test]
    fn truncated_and_oversized_datagrams_are_rejected() {
        let datagram = encode(None, &Content::Extension(Body::Seek { nonce: 5 }));
        assert!(decode(&datagram).is_some());
        assert_eq!(decode(&[datagram.as_slice(), &[0]].concat()), None);
        for length in 0..datagram.len() {
            assert_eq!(decode(&datagram[..length]), None);
        }
        assert_eq!(decode(&vec![KIND_SWIM; DATAGRAM_BYTES_MAX + 1]), None);
    }
}
