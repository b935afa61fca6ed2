//! The header that opens a stream of a forwarding link.
//!
//! It is a [`StreamHeader`] in postcard, so the order of fields and variants is part of the
//! protocol. Up to three parts follow, each only with those before it:
//!
//! 1. The byte 1. Without it, release 0.6.0 would apply its `rename-command` to the stream.
//! 2. A byte with the hops of [`Purpose::RelayedCommands`], or 0 with any other purpose.
//! 3. A [`StreamClient`]. [`Purpose::Commands`] never has one.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize, Serializer};
use trefoil_replica::feed::notify::Relation;

use crate::auth::Credential;
use crate::clients::ClientRecord;
use crate::table::Names;

/// The kind of session that a stream starts on the target node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Purpose {
    /// Runs commands on the target, or refuses them with NOTDONE.
    Commands,
    /// Carries editors' presence from a follower of the target, as PUBLISH commands.
    MessagesFromFollower,
    /// The same from another leaderless node, region or shard.
    MessagesFromPeer,
    /// Routes commands again that the node with this id did not run. Loopback only.
    Reroute(u128),
    /// Counts subscribers for PUBSUB. It starts no session.
    Census {
        /// The dialer follows the target. Otherwise it is a peer.
        is_follower: bool,
    },
    /// Like `Commands`, and asks the target to log the replies to writes.
    RecordedCommands,
    /// Runs a proxy's reads on a follower, or refuses them with NOTDONE.
    Reads,
    /// Like `Reroute`, for this shard's part of a write to all shards.
    RerouteToShard(u128, u32),
    /// Carries keyspace events to the dialer. It starts no session.
    Events(Relation),
    /// Like `RecordedCommands`, from another region. The target runs them only as their home. It
    /// refuses keys without a home, unless the batch has begun with a causal handoff.
    HomedCommands,
    /// Carries read reports and eviction requests. It starts no session.
    Eviction {
        /// The dialer follows the target. Otherwise it is a peer.
        is_follower: bool,
    },
    /// Exchanges published messages. It starts no session.
    Messages {
        /// The dialer follows the target. Otherwise it is a peer.
        is_follower: bool,
    },
    /// Like `Commands`, and the target may forward them this many times. It is encoded as
    /// `Commands` with a trailing byte, and is never recorded. See `session::hops`.
    #[serde(skip)]
    RelayedCommands(u8),
}

impl Purpose {
    /// Whether the stream carries commands. The others belong to side protocols.
    pub(super) fn starts_session(self) -> bool {
        use Purpose::{Census, Events, Eviction, Messages};
        !matches!(self, Census { .. } | Events(_) | Eviction { .. } | Messages { .. })
    }

    /// What the names of the stream's commands mean.
    pub(super) fn names(self) -> Names {
        match self {
            Purpose::MessagesFromFollower | Purpose::MessagesFromPeer => Names::Messages,
            _ => Names::Original,
        }
    }
}

/// The first frame of a stream.
#[derive(Serialize, Deserialize)]
pub struct StreamHeader {
    /// The kind of session to start.
    #[serde(serialize_with = "serialize_purpose")]
    pub purpose: Purpose,
    /// The ACL user that the session runs as.
    pub user: Vec<u8>,
    /// Authenticates `user`.
    #[serde(with = "CredentialFormat")]
    pub credential: Credential,
    /// Set if the commands are a client's, and not the dialer's own.
    #[serde(skip)]
    pub client: Option<StreamClient>,
}

/// The client whose commands a stream carries, as the target's logs and lists name it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamClient {
    pub(super) address: SocketAddr,
    /// The first 1,024 bytes of its name.
    pub(super) name: Vec<u8>,
}

impl StreamClient {
    pub(super) fn of(record: &ClientRecord) -> StreamClient {
        StreamClient { address: record.peer, name: record.with_labels(|it| it.short_name().into()) }
    }
}

const ORIGINAL_NAMES: u8 = 1;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Credential")]
enum CredentialFormat {
    Link,
    Proof(Vec<u8>),
    Password(Vec<u8>),
}

fn serialize_purpose<S: Serializer>(purpose: &Purpose, to: S) -> Result<S::Ok, S::Error> {
    match purpose {
        Purpose::RelayedCommands(_) => Purpose::Commands.serialize(to),
        purpose => purpose.serialize(to),
    }
}

impl StreamHeader {
    /// Encodes the header.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_vec(self).expect("a vector takes any header");
        bytes.push(ORIGINAL_NAMES);
        // After `Commands`, a second byte would make the stream a relayed one.
        let client = self.client.as_ref().filter(|_| self.purpose != Purpose::Commands);
        match self.purpose {
            Purpose::RelayedCommands(hops) => bytes.push(hops),
            _ if client.is_some() => bytes.push(0),
            _ => {}
        }
        if let Some(client) = client {
            bytes.extend(postcard::to_vec(client).expect("a vector takes any client"));
        }
        bytes
    }

    /// Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<StreamHeader> {
        let (header, rest) = postcard::take_from_bytes::<StreamHeader>(bytes).ok()?;
        let purpose = match (header.purpose, rest) {
            (Purpose::Commands, [_, hops, ..]) => Purpose::RelayedCommands(*hops),
            (purpose, _) => purpose,
        };
        let client = match rest {
            [_, _, client @ ..] if !client.is_empty() => {
                let client: StreamClient = postcard::from_bytes(client).ok()?;
                // As CLIENT SETNAME requires. Other bytes could forge a line of CLIENT LIST.
                Some(client.name.iter().all(u8::is_ascii_graphic).then_some(client)?)
            }
            _ => None,
        };
        Some(StreamHeader { purpose, client, ..header })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hops_follow_the_header_of_a_command_stream() {
        let (purpose, credential) = (Purpose::RelayedCommands(2), Credential::Link);
        let bytes = StreamHeader { purpose, user: b"u".into(), credential, client: None }.encode();
        assert_eq!(bytes, [0, 1, b'u', 0, 1, 2]);
        for (len, purpose) in [(6, purpose), (5, Purpose::Commands), (4, Purpose::Commands)] {
            assert_eq!(StreamHeader::decode(&bytes[..len]).expect("it is valid").purpose, purpose);
        }
    }

    #[test]
    fn the_client_comes_last_and_must_have_a_printable_name() {
        let (purpose, credential) = (Purpose::RecordedCommands, Credential::Link);
        let client = Some(StreamClient { address: ([10, 0, 0, 7], 80).into(), name: b"n".into() });
        let header = StreamHeader { purpose, user: b"u".into(), credential, client };
        let mut bytes = header.encode();
        assert_eq!(bytes, [5, 1, b'u', 0, 1, 0, 0, 10, 0, 0, 7, 80, 1, b'n']);
        assert_eq!(StreamHeader::decode(&bytes).expect("it is valid").client, header.client);
        bytes[13] = b'\n';
        assert!(StreamHeader::decode(&bytes).is_none());
    }
}
