//! Messages between membership agents. They may be lost, repeated or reordered.
//!
//! Messages are encoded with postcard, are at most 4 MiB long, and travel on channel 1 of a
//! membership link. A node without live membership closes such a link after the handshake.

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, NodeId, SortedMap};
use trefoil_cluster::memory::Memory;
use trefoil_cluster::state::{NodeName, PeerAddress};

use crate::table::{Candidate, Command, Mode, Table, Version};

/// Far above the largest table or batch of log entries.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// A new node's request, with the flags that must match the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The node.
    pub candidate: Candidate,
    /// Its `--zone`, or empty.
    pub zone: String,
    /// Whether the operator chose its name.
    pub is_named: bool,
    /// Its `--mode`, if given.
    pub mode: Option<Mode>,
}

impl JoinRequest {
    /// The candidate as a member of a cluster in this mode. A leaderless name carries the zone.
    #[must_use]
    pub fn candidate_in(&self, mode: Mode) -> Candidate {
        let mut candidate = self.candidate.clone();
        if mode == Mode::Leaderless && !self.zone.is_empty() && !candidate.name.contains('/') {
            candidate.name = format!("{}/{}", self.zone, candidate.name);
        }
        candidate
    }

    /// The reason why waiting for admission to this cluster is pointless, if there is one.
    #[must_use]
    pub fn mismatch(&self, table: &Table) -> Option<String> {
        match self.mode.filter(|mode| *mode != table.mode) {
            Some(mode) => Some(format!(
                "--mode is {}, but the cluster is {}. Omit the flag to join it as it is. To change \
                 the mode, start this node without --join as a new cluster, and move the data \
                 there with `trefoil migrate`",
                mode.name(),
                table.mode.name()
            )),
            None if table.mode == Mode::MultiLeader && !self.is_named => {
                Some("a node of a multi-leader cluster needs --region NAME".into())
            }
            None => None,
        }
    }
}

/// One message. New variants go at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// A new node repeats this until the table in the reply admits it.
    Join(JoinRequest),
    /// A committed table, for a new node or for one whose version is older.
    Table(Box<Table>),
    /// All other traffic.
    Peer(Envelope),
    /// A new node with a memory limit sends this before each `Join`.
    Limit(u64),
    /// The reply to `Join` if the node has to wait for a reason that the table does not show, such
    /// as a share of the data that would exceed that limit.
    Wait(String),
    /// A new node with a configured name sends this before each `Join`.
    Name(NodeName),
    /// Like `Join`, from a new node that replaces this damaged one.
    JoinReplacing(JoinRequest, NodeId),
    /// A new node with `force-join` sends this before each `Join`.
    Force,
}

/// A message between nodes that have a table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Envelope {
    pub(crate) cluster: ClusterId,
    /// The version of the sender's table.
    pub(crate) version: Version,
    pub(crate) body: Body,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    /// The sender's address book.
    Addresses(SortedMap<NodeId, Sighting>),
    Gossip(Vec<u8>),
    Raft(trefoil_consensus::Message),
    /// For the Raft leader.
    Propose(Proposal),
    /// Asks for `Memory`.
    Measure,
    /// The sender's memory use.
    Memory(Memory),
    /// Instead of `Memory`, from a node that has recently run the described cross-slot call.
    MemoryAndCall(Memory, String),
}

/// The address of one start of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Sighting {
    pub(crate) generation: u64,
    pub(crate) address: PeerAddress,
}

/// A log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) command: Command,
    /// If set, the command only applies to this revision, so a late duplicate has no effect.
    pub(crate) revision: Option<u64>,
}

impl Message {
    /// Whether any node may receive this message, and not only the one that it is meant for.
    #[must_use]
    pub fn is_for_any_node(&self) -> bool {
        matches!(self, Message::Peer(Envelope { body: Body::Addresses(_), .. }))
    }

    /// The bytes to send.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Message::Table(table) => table.append_names(crate::encode(self)),
            _ => crate::encode(self),
        }
    }

    /// Returns None if the bytes are malformed, too long or hold an invalid table.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Message> {
        let bytes = (bytes.len() <= MESSAGE_BYTES_MAX).then_some(bytes)?;
        match postcard::take_from_bytes(bytes).ok()? {
            (Message::Table(table), rest) => Some(Message::Table(table.with_names(rest)?.into())),
            (message, _) => Some(message),
        }
    }
}
