//! openraft's type configuration, and conversions between its types and ours.

use std::collections::BTreeSet;
use std::fmt;

use openraft::impls::leader_id_std::LeaderId;
use openraft::type_config::alias;
use openraft::{EntryPayload, SnapshotMeta, StoredMembership};
use trefoil_clock::NodeId;

use super::runtime::Runtime;
use crate::config::Config;
use crate::entry::{Entry, Index, LogPosition, Payload, Snapshot, Term};
use crate::message::Ballot;

openraft::declare_raft_types!(
    /// Standard Raft, with one leader per term. The caller keeps the nodes' addresses.
    pub(crate) Types:
        D = Command,
        R = (),
        NodeId = u128,
        Node = (),
        LeaderId = LeaderId<u64, u128>,
        AsyncRuntime = Runtime,
);

pub(super) type LogId = alias::LogIdOf<Types>;
pub(super) type Vote = openraft::Vote<LeaderId<u64, u128>>;
pub(super) type Membership = openraft::Membership<u128, ()>;
pub(super) type RaftEntry =
    openraft::Entry<alias::CommittedLeaderIdOf<Types>, EntryPayload<Command, Membership>>;
pub(super) type RaftSnapshot = alias::SnapshotOf<Types, Vec<u8>>;

#[derive(Debug)]
pub(crate) struct Command(pub(super) Vec<u8>);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

pub(super) fn log_id(at: LogPosition) -> LogId {
    LogId::new(at.term.0.into(), at.index.0)
}

pub(super) fn position(id: LogId) -> LogPosition {
    LogPosition { term: Term(id.leader_id.term), index: Index(id.index) }
}

pub(super) fn ballot(vote: &Vote) -> Ballot {
    Ballot { term: Term(vote.leader_id.term), node: NodeId(vote.leader_id.voted_for) }
}

/// A vote that is not known to have won. Only a leader's own requests prove that it has.
pub(super) fn pending_vote(ballot: Ballot) -> Vote {
    Vote::new(ballot.term.0, ballot.node.0)
}

pub(super) fn membership(config: &Config) -> Membership {
    let sets = [&config.outgoing, &config.voters].into_iter().filter(|set| !set.is_empty());
    let sets = sets.map(|set| set.iter().map(|node| node.0).collect()).collect();
    Membership::new_with_defaults(sets, config.learners.iter().map(|node| node.0))
}

fn config(membership: &Membership) -> Config {
    let nodes = |set: &BTreeSet<u128>| set.iter().copied().map(NodeId).collect();
    let mut sets = membership.get_joint_config().iter().rev().map(nodes);
    Config {
        voters: sets.next().unwrap_or_default(),
        outgoing: sets.next().unwrap_or_default(),
        learners: membership.non_write_voter_ids().map(NodeId).collect(),
    }
}

pub(super) fn raft_entry(entry: Entry) -> RaftEntry {
    let log_id = log_id(entry.position());
    let payload = match entry.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Command(bytes) => EntryPayload::Normal(Command(bytes)),
        Payload::Config(config) => EntryPayload::Membership(membership(&config)),
    };
    RaftEntry { log_id, payload }
}

pub(super) fn entry(entry: RaftEntry) -> Entry {
    let LogPosition { term, index } = position(entry.log_id);
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(command) => Payload::Command(command.0),
        EntryPayload::Membership(membership) => Payload::Config(config(&membership)),
    };
    Entry { index, term, payload }
}

pub(super) fn raft_snapshot(snapshot: Snapshot) -> RaftSnapshot {
    let last_log_id = Some(log_id(snapshot.position()));
    let last_membership =
        StoredMembership::new(Some(log_id(snapshot.config_at)), membership(&snapshot.config));
    RaftSnapshot { meta: SnapshotMeta { last_log_id, last_membership }, snapshot: snapshot.data }
}

pub(super) fn snapshot(meta: &alias::SnapshotMetaOf<Types>, data: Vec<u8>) -> Snapshot {
    let LogPosition { term, index } = meta.last_log_id.map(position).unwrap_or_default();
    let config_at = meta.last_membership.log_id().map(position).unwrap_or_default();
    Snapshot { index, term, config: config(meta.last_membership.membership()), config_at, data }
}
