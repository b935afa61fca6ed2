//! The messages of the handshake and their encoding: hello, proof and refusal.
//!
//! Each is `len u16 | crc u32 | kind u8 | body`, little-endian. `len` counts the bytes after the
//! checksum, which is CRC-32C over `len` as a `u32` and those bytes. This framing and the fields of
//! [`Hello`] are the same in every version; later versions may only append to the hello.
//!
//! A proof shows only that the peer knew the secret during the handshake. It neither encrypts nor
//! authenticates the frames that follow, so untrusted networks need TLS.

use std::fmt;

use trefoil_clock::{ClusterId, FeatureLevel, NodeId};

use super::cluster_name::{ClusterName, describe};
use super::frame::checksum;
use super::input::Input;

/// The bytes that precede each side's hello.
pub(super) const MAGIC: [u8; 8] = *b"TREFOILP";

/// The protocol versions that this release supports. Each is the [`FeatureLevel`] of that number.
pub const PEER_VERSIONS: VersionRange = VersionRange::since(FeatureLevel::PREVIOUS);

/// The most proofs in one message.
pub(super) const PROOFS_MAX: usize = 31;

/// The largest `len` of a handshake message.
pub(super) const HANDSHAKE_MAX: usize = 1024;

const PREFIX_BYTES: usize = 6;
/// The longest text of a refusal, in bytes.
const TEXT_MAX: usize = 512;

/// An inclusive range of protocol versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRange {
    /// The oldest, at least 1.
    pub min: u16,
    /// The newest, at least `min`.
    pub max: u16,
}

impl VersionRange {
    /// The versions that a node offers if it requires `level` of its peers.
    #[must_use]
    pub const fn since(level: FeatureLevel) -> VersionRange {
        VersionRange { min: level.0, max: FeatureLevel::CURRENT.0 }
    }

    /// The newest version in both ranges.
    #[must_use]
    pub fn highest_common(self, other: VersionRange) -> Option<u16> {
        let newest = self.max.min(other.max);
        (newest >= self.min && newest >= other.min).then_some(newest)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.max)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}

/// The purpose of a connection, which the dialer chooses and the listener's hello repeats. It
/// selects the protocol after the handshake.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum LinkKind {
    /// Log records and snapshots.
    Replication = 0,
    /// Raft, leases, gossip and bootstrap within one replication group.
    Control = 1,
    /// The member table of a multi-leader or leaderless cluster.
    Membership = 2,
    /// Forwarded client commands.
    Forward = 3,
    /// One status report, for the console and service discovery: the listener's reply to
    /// `REPLICATION STATUS`, as a RESP3 map.
    Status = 4,
    /// Slots and the shared catalog, between the leaders of two shards.
    Shard = 5,
    /// One exchange of feature level reports, each in a RESP bulk string. The dialer sends first.
    Level = 6,
    /// Repeated exchanges of clock reports.
    Clock = 7,
    /// Reports or published messages for a proxy.
    Proxy = 8,
    /// One copy of the listener's lag history and then of its load history, for the console.
    History = 9,
}

impl LinkKind {
    fn from_byte(byte: u8) -> Option<LinkKind> {
        use LinkKind::{
            Clock, Control, Forward, History, Level, Membership, Proxy, Replication, Shard, Status,
        };
        [Replication, Control, Membership, Forward, Status, Shard, Level, Clock, Proxy, History]
            .into_iter()
            .find(|&kind| kind as u8 == byte)
    }
}

/// The end of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Role {
    /// The side that opened the connection.
    Dialer = 1,
    /// The side that accepted it.
    Listener = 2,
}

/// Whether a node requires a proof, and of what.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SecretState {
    /// It requires none.
    Unset,
    /// It has a cluster secret.
    Set,
    /// It has no cluster secret, but authenticates its clients and therefore its peers.
    Local,
}

/// The first message of each side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The versions that the sender offers. On a replication link, the oldest is normally the
    /// feature level that the sender requires.
    pub versions: VersionRange,
    /// The sender's id.
    pub node: NodeId,
    /// The cluster that the sender's data belongs to.
    pub cluster: ClusterId,
    /// A fresh random value, which makes this link's proofs useless on any other link.
    pub nonce: [u8; 32],
    /// The sender's port for clients.
    pub client_port: u16,
    /// The sender's port for TLS clients, or 0 if it has no other than `client_port`. It is set
    /// only on replication links.
    pub client_tls_port: u16,
    /// Whether the sender requires a proof.
    pub secret: SecretState,
}

/// The other side of a completed handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The version that both sides use on this link.
    pub version: u16,
    /// The versions that it offered.
    pub versions: VersionRange,
    /// Its id.
    pub node: NodeId,
    /// The cluster that it claims to belong to. The handshake does not check this.
    pub cluster: ClusterId,
    /// Its port for clients.
    pub client_port: u16,
    /// See [`Hello::client_tls_port`].
    pub client_tls_port: u16,
}

/// Why a handshake failed. The other side is sent the reason, except for
/// [`HandshakeError::Refused`], [`HandshakeError::NotAPeer`] and [`HandshakeError::Malformed`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The input does not start with the magic.
    #[error("the other side does not speak the peer protocol")]
    NotAPeer,
    /// The input after the magic is invalid or out of order.
    #[error("the peer's handshake is malformed")]
    Malformed,
    /// The two releases share no version.
    #[error("no common protocol version: this node speaks {own}, the other one {other}{}", upgrade_advice(*.own, *.other))]
    NoCommonVersion {
        /// The peer.
        node: NodeId,
        /// The versions that this node offers.
        own: VersionRange,
        /// The versions that the peer offers.
        other: VersionRange,
    },
    /// The node has connected to itself, or to a clone of its data directory.
    #[error("both ends of the link are the same node, {node}")]
    SameNode {
        /// The id of both ends.
        node: NodeId,
    },
    /// The cluster names do not match.
    #[error(
        "wrong cluster: this node has {}, and the other has {}; check the address and its DNS \
         record, or give both nodes the same cluster-name",
        describe(.own),
        describe(.other)
    )]
    WrongCluster {
        /// This node's cluster name.
        own: String,
        /// The peer's.
        other: String,
    },
    /// Only this node has a secret.
    #[error("this node has a cluster secret, node {node} has none")]
    SecretMissingThere {
        /// The peer.
        node: NodeId,
    },
    /// Only the peer has a secret.
    #[error("this node has no cluster secret, node {node} has one")]
    SecretMissingHere {
        /// The peer.
        node: NodeId,
    },
    /// The peer's proof does not match this node's secret.
    #[error("the cluster secrets of this node and of node {node} differ")]
    SecretDiffers {
        /// The peer.
        node: NodeId,
    },
    /// Neither node has a secret, and the peer has failed this node's [`super::LocalPolicy`].
    #[error(
        "node {own} authenticates its clients, and node {other} has no credential that it accepts; \
         give it the cluster's password, or set the same peer-secret on all nodes"
    )]
    NoCredential {
        /// This node.
        own: NodeId,
        /// The peer.
        other: NodeId,
    },
    /// The peer has rejected the handshake.
    #[error("the peer refused the connection: {text}")]
    Refused {
        /// The peer's reason.
        text: String,
    },
}

fn upgrade_advice(own: VersionRange, other: VersionRange) -> String {
    let [required, supported] = [own.min, other.max].map(FeatureLevel);
    match (supported.release(), required.release()) {
        _ if other.min > own.max => {
            format!("; its cluster is at feature level {}, so upgrade this node", other.min)
        }
        (Some(old), _) if supported < FeatureLevel::PREVIOUS => format!(
            " (release {old}), which cannot run beside this release; stop all nodes, upgrade them \
             and start them again"
        ),
        (Some(old), Some(new)) => format!(
            " (release {old}); the cluster is at feature level {required}, so upgrade the older \
             node to release {new} or later"
        ),
        _ => String::new(),
    }
}

impl HandshakeError {
    /// Whether to send the peer a refusal with this error.
    pub(super) fn is_sent_to_peer(&self) -> bool {
        use HandshakeError::{Malformed, NotAPeer, Refused};
        !matches!(self, Refused { .. } | NotAPeer | Malformed)
    }
}

/// One message of the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum HandshakeMessage {
    /// The last field is the host that a follower with `client-announce` announces to clients, or
    /// empty.
    ///
    /// Each version has appended to the hello: 2 the link kind, 3 the flag for
    /// [`SecretState::Local`], 4 the cluster name, 5 the TLS port and 6 the host. The last three
    /// are omitted if they have their default values and no other field follows.
    Hello(Hello, LinkKind, ClusterName, String),
    Proofs(Vec<[u8; 32]>),
    Refused(String),
}

const HELLO: u8 = 1;
const PROOF: u8 = 2;
const REFUSED: u8 = 3;

impl HandshakeMessage {
    /// Appends the encoded message, without the magic.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; PREFIX_BYTES]);
        match self {
            HandshakeMessage::Hello(hello, kind, name, client_host) => {
                out.push(HELLO);
                put_hello(out, hello, *kind);
                // No proof covers the rest. A node that requires a proof does so whatever the other
                // end has received, and a client checks the certificate at the TLS port.
                out.push((hello.secret == SecretState::Local).into());
                let host_len = u8::try_from(client_host.len()).ok().filter(|len| *len > 0);
                if hello.client_tls_port != 0 || host_len.is_some() {
                    name.encode(out);
                    out.extend_from_slice(&hello.client_tls_port.to_le_bytes());
                    out.extend(
                        host_len
                            .into_iter()
                            .flat_map(|len| std::iter::once(len).chain(client_host.bytes())),
                    );
                } else if *name != ClusterName::default() {
                    name.encode(out);
                }
            }
            HandshakeMessage::Proofs(macs) => {
                out.push(PROOF);
                out.extend_from_slice(macs.as_flattened());
            }
            HandshakeMessage::Refused(text) => {
                out.push(REFUSED);
                out.extend_from_slice(&text.as_bytes()[..text.floor_char_boundary(TEXT_MAX)]);
            }
        }
        let len = (out.len() - start - PREFIX_BYTES) as u16;
        let crc = checksum(u32::from(len), &[&out[start + PREFIX_BYTES..]]);
        out[start..start + 2].copy_from_slice(&len.to_le_bytes());
        out[start + 2..start + PREFIX_BYTES].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the message at the start of `bytes`, and returns it with its length. Returns `None`
    /// if it is incomplete.
    pub(super) fn decode(
        bytes: &[u8],
    ) -> Result<Option<(HandshakeMessage, usize)>, HandshakeError> {
        let mut input = Input::new(bytes);
        let (Some(len), crc) = (input.u16(), input.u32()) else { return Ok(None) };
        if len == 0 || usize::from(len) > HANDSHAKE_MAX {
            return Err(HandshakeError::Malformed);
        }
        let all = PREFIX_BYTES + usize::from(len);
        let Some(message) = bytes.get(PREFIX_BYTES..all) else { return Ok(None) };
        if crc != Some(checksum(u32::from(len), &[message])) {
            return Err(HandshakeError::Malformed);
        }
        HandshakeMessage::read(message)
            .map(|message| Some((message, all)))
            .ok_or(HandshakeError::Malformed)
    }

    fn read(bytes: &[u8]) -> Option<HandshakeMessage> {
        let mut input = Input::new(bytes);
        match input.u8()? {
            HELLO => {
                let mut hello = read_hello(&mut input)?;
                // An older release's hello is shorter. It must decode, so that its sender is
                // refused with advice.
                let kind = input.u8().map_or(Some(LinkKind::Replication), LinkKind::from_byte)?;
                if input.u8() == Some(1) && hello.secret == SecretState::Unset {
                    hello.secret = SecretState::Local;
                }
                let name = ClusterName::decode(&mut input)?;
                hello.client_tls_port = input.u16().unwrap_or(0);
                let client_host = read_host(&mut input).unwrap_or_default();
                Some(HandshakeMessage::Hello(hello, kind, name, client_host))
            }
            PROOF => {
                let (macs, rest) = input.rest().as_chunks();
                rest.is_empty().then(|| HandshakeMessage::Proofs(macs.to_vec()))
            }
            REFUSED => {
                let text = String::from_utf8_lossy(input.rest());
                // The text is logged, so a peer must not be able to inject control characters.
                let shown = |c: char| if c.is_control() { ' ' } else { c };
                Some(HandshakeMessage::Refused(text.chars().map(shown).collect()))
            }
            _ => None,
        }
    }
}

/// Appends the fields of a hello. A proof covers these same bytes.
pub(super) fn put_hello(out: &mut Vec<u8>, hello: &Hello, kind: LinkKind) {
    out.extend_from_slice(&hello.versions.min.to_le_bytes());
    out.extend_from_slice(&hello.versions.max.to_le_bytes());
    out.extend_from_slice(&hello.node.0.to_le_bytes());
    out.extend_from_slice(&hello.cluster.0.to_le_bytes());
    out.extend_from_slice(&hello.nonce);
    out.extend_from_slice(&hello.client_port.to_le_bytes());
    out.push((hello.secret == SecretState::Set).into());
    out.push(kind as u8);
}

/// Decodes a host name or an IP address. INFO shows it, so it must not hold a separator.
fn read_host(input: &mut Input<'_>) -> Option<String> {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_:".contains(byte);
    (0..input.u8()?).map(|_| input.u8().filter(is_valid).map(char::from)).collect()
}

/// Decodes the fields that all versions share. The caller ignores any that a later version appends.
fn read_hello(input: &mut Input<'_>) -> Option<Hello> {
    let versions = VersionRange { min: input.u16()?, max: input.u16()? };
    let node = NodeId(input.u128()?);
    let cluster = ClusterId(input.u128()?);
    let nonce = input.array()?;
    let client_port = input.u16()?;
    let secret = if input.flag()? { SecretState::Set } else { SecretState::Unset };
    (versions.min >= 1 && versions.min <= versions.max).then_some(Hello {
        versions,
        node,
        cluster,
        nonce,
        client_port,
        client_tls_port: 0,
        secret,
    })
}
