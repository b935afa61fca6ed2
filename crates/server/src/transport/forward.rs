//! Opens forwarding links, and defines the header of their streams (docs/formats/forward.md).

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_node::auth::Credential;
use trefoil_node::node::Node;
use trefoil_node::table::Names;

use super::{Connector, LinkKind, PeerStream};

/// The kind of session that a stream starts on the target node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Runs commands on the target, or refuses them with NOTDONE.
    Commands,
    /// Carries messages that were published on a follower of the target.
    MessagesFromFollower,
    /// Carries messages that were published on another leaderless node or in another region.
    MessagesFromPeer,
    /// Routes commands again that the node with this id did not run. Loopback only.
    Reroute(u128),
}

/// The first frame of a stream.
#[derive(Serialize, Deserialize)]
pub(crate) struct StreamHeader {
    pub(crate) purpose: Purpose,
    pub(crate) user: Vec<u8>,
    #[serde(with = "CredentialFormat")]
    pub(crate) credential: Credential,
    /// [`Names::Original`] is encoded as one more byte. Release 0.2.0 neither sends nor reads it.
    #[serde(skip)]
    pub(crate) names: Names,
}

const ORIGINAL_NAMES: u8 = 1;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Credential")]
enum CredentialFormat {
    Link,
    Proof(Vec<u8>),
    Password(Vec<u8>),
}

impl StreamHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_extend(self, Vec::new()).expect("a vector takes any header");
        bytes.extend((self.names == Names::Original).then_some(ORIGINAL_NAMES));
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<StreamHeader> {
        let (header, rest) = postcard::take_from_bytes::<StreamHeader>(bytes).ok()?;
        let names = match (header.purpose, rest) {
            (Purpose::MessagesFromFollower | Purpose::MessagesFromPeer, _) => Names::Messages,
            (_, [ORIGINAL_NAMES, ..]) => Names::Original,
            _ => Names::Verbatim,
        };
        Some(StreamHeader { names, ..header })
    }
}

/// The names to use on new streams. Nodes of release 0.2.0 understand only their own clients' names.
pub(crate) fn stream_names(node: &Node) -> Names {
    // Peers that lack the required level are refused in the handshake.
    let is_understood = node.feature_level.required() >= FeatureLevel::V0_3;
    if is_understood { Names::Original } else { Names::Verbatim }
}

/// Connects to the peer port at which replication reaches node `to`. Blocks.
pub(crate) fn dial(
    connector: &Connector,
    node: &Node,
    to: NodeId,
    timeout: Duration,
) -> Result<PeerStream, String> {
    dial_for(LinkKind::Forward, connector, node, to, timeout)
}

/// Like [`dial`], for any kind of link.
pub(crate) fn dial_for(
    kind: LinkKind,
    connector: &Connector,
    node: &Node,
    to: NodeId,
    timeout: Duration,
) -> Result<PeerStream, String> {
    let mut failure = "its peer address is not known".to_owned();
    for (host, address) in addresses(connector, node, to) {
        failure = match connector.dial_within(&host, address, kind, timeout) {
            Ok(stream) if stream.peer.node == to => return Ok(stream),
            Ok(_) => format!("{address} belongs to another node"),
            Err(error) => format!("{address}: {error}"),
        };
    }
    Err(failure)
}

fn addresses(connector: &Connector, node: &Node, to: NodeId) -> Vec<(String, SocketAddr)> {
    if node.replication.leader().is_some_and(|leader| leader.node == Some(to)) {
        return connector.leader_address().into_iter().collect();
    }
    let names = node.regions.iter().flat_map(|regions| regions.peer_addresses(to));
    let table = node.sharding.table();
    let leader = table.iter().flat_map(|it| it.leaders.values()).filter(|it| it.node == to);
    let names =
        names.chain(leader.map(|it| (it.addresses.peers.host(), it.addresses.peers.port())));
    let resolve = |(host, port): (String, u16)| {
        let found = (host.as_str(), port).to_socket_addrs().unwrap_or_default();
        found.map(move |address| (host.clone(), address))
    };
    names.flat_map(resolve).collect()
}
