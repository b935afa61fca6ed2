//! Lets a sole voter find out that it runs from an old copy of its directory (ADR 75).
//!
//! No other node can outvote a sole voter, so it has to stop by itself. Its members therefore send
//! it a [`Checkpoint`]: a committed entry's position, and the voter's generation as of that entry.
//! A copy continues its log with a new term and then registers a new generation. The original can
//! have used the same term at the same index, but never the same generation.
//!
//! The nodes of one history agree on all committed entries, so a checkpoint never stops a node that
//! has its latest directory, however old or delayed the checkpoint is.

use trefoil_clock::NodeId;

use super::{Action, Control, Event, OldCopy};
use crate::message::{Checkpoint, Datagram, Message};
use crate::raft::{Index, LogPosition, Payload, Snapshot, Start};
use crate::state::{Command, ControlState};

/// The interval between two checkpoints to a node.
const SEND_MS: u64 = 250;
/// A Raft leader sends checkpoints to a member that has not responded for this long.
const SILENT_MS: u64 = 1_000;
/// The most terms and starts that a node remembers.
const MARKS_MAX: usize = 1_024;

/// The applied entries from `first` up to the next mark have one term and one generation of this
/// node.
#[derive(Clone, Copy, Debug)]
struct Mark {
    first: LogPosition,
    generation: Option<u64>,
}

/// The outline of this node's committed control log.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// In log order, since the snapshot that the process began with or last installed.
    marks: Vec<Mark>,
    /// The last stored entry that is known to be committed, and the state after it, until a leader
    /// has confirmed that entry. A restarted node has applied only its snapshot.
    stored: Option<(LogPosition, Box<ControlState>)>,
    next_ms: u64,
}

impl Lineage {
    /// Starts from a stored log, whose snapshot has `state` and which is committed up to `upto`.
    pub(super) fn new(own: NodeId, state: &ControlState, start: &Start, upto: Index) -> Lineage {
        let mut lineage = Lineage::default();
        let Some(snapshot) = &start.snapshot else { return lineage };
        lineage.on_snapshot(own, snapshot, state);
        for entry in start.entries.iter().filter(|it| it.index > snapshot.index && it.index <= upto)
        {
            let first = || (entry.position(), Box::new(state.clone()));
            let (at, state) = lineage.stored.get_or_insert_with(first);
            *at = entry.position();
            if let Payload::Command(bytes) = &entry.payload
                && let Ok(command) = Command::decode(bytes)
            {
                // A refused command changes nothing, as on a running node.
                let _ = state.apply(&command);
            }
        }
        lineage
    }

    /// Starts over from a snapshot with this `state`.
    pub(super) fn on_snapshot(&mut self, own: NodeId, snapshot: &Snapshot, state: &ControlState) {
        self.marks.clear();
        self.on_applied(own, snapshot.position(), state);
    }

    /// Notes the entry at `at`, which has led to `state`.
    pub(super) fn on_applied(&mut self, own: NodeId, at: LogPosition, state: &ControlState) {
        self.stored.take_if(|(stored, _)| stored.index <= at.index);
        let generation = generation_of(own, state);
        if self
            .marks
            .last()
            .is_some_and(|it| (it.first.term, it.generation) == (at.term, generation))
        {
            return;
        }
        if self.marks.len() == MARKS_MAX {
            self.marks.remove(0);
        }
        self.marks.push(Mark { first: at, generation });
    }

    /// Whether a checkpoint about this node is from another history.
    fn contradicts(&self, theirs: &Checkpoint) -> bool {
        let own = self.marks.iter().rfind(|it| it.first.index <= theirs.at.index);
        own.is_some_and(|it| (it.first.term, it.generation) != (theirs.at.term, theirs.generation))
    }
}

fn generation_of(node: NodeId, state: &ControlState) -> Option<u64> {
    state.members.get(&node).map(|member| member.generation)
}

impl Control {
    /// The last entry that this node knows to be committed, as a checkpoint for `node`.
    fn checkpoint(&self, node: NodeId) -> Option<Checkpoint> {
        let (at, state) = match &self.lineage.stored {
            Some((at, state)) => (*at, &**state),
            None => {
                let term = self.lineage.marks.last()?.first.term;
                (LogPosition { term, index: self.applied }, &self.state)
            }
        };
        let configured_at = self.raft.is_leader().then(|| self.raft.configured_at());
        Some(Checkpoint { at, generation: generation_of(node, state), configured_at })
    }

    /// Sends checkpoints to the nodes that can be leading from a copy: the only voter, or the
    /// members that ignore this Raft leader.
    pub(super) fn send_checkpoints(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        // One precedes each registration, which a copy from before this node joined would answer
        // with the news that the node was removed.
        let registers = self.registration_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let is_due = registers || self.lineage.next_ms <= now_ms;
        if !is_due || self.is_joining() {
            return;
        }
        self.lineage.next_ms = now_ms.saturating_add(SEND_MS);
        let is_silent = |heard_ms: Option<u64>| heard_ms.is_none_or(|it| it + SILENT_MS <= now_ms);
        let silent = self.raft.progress().iter().filter(|row| is_silent(row.heard_ms));
        let voters = &self.raft.config().voters;
        let sole = voters.iter().copied().filter(|it| voters.len() == 1 && *it != self.own.node);
        for node in silent.map(|row| row.node).chain(sole).collect::<Vec<_>>() {
            if let Some(checkpoint) = self.checkpoint(node) {
                self.send(node, Message::Checkpoint(checkpoint), out);
            }
        }
    }

    /// Handles a datagram that reaches a leader with REPLICAOF followers. It has no members to take
    /// messages from, but a follower can be a member that it has forgotten.
    pub fn on_datagram_with_followers(&mut self, bytes: &[u8], out: &mut Vec<Action>) {
        if let Ok(Datagram { cluster, incarnation, to, message, .. }) = Datagram::decode(bytes)
            && let Message::Checkpoint(checkpoint) = message
            && (cluster, incarnation) == (self.state.cluster, self.incarnation())
            && to == Some(self.own.node)
            && !self.halted
        {
            self.on_checkpoint(&checkpoint, out);
        }
    }

    /// Halts this node if it is a sole voter that has forgotten entries that it committed.
    pub(super) fn on_checkpoint(&mut self, theirs: &Checkpoint, out: &mut Vec<Action>) {
        // Only such a node is sure to have applied every committed entry.
        let knows_all = self.raft.is_sole_voter() && self.controller.is_some();
        // Of two leaders, the original is the one that has changed the voters since the copy.
        let yields = theirs.configured_at.is_none_or(|it| it > self.raft.configured_at());
        if knows_all && yields && self.lineage.contradicts(theirs) {
            self.halt(Event::OldCopy(OldCopy::Own), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Epoch;

    use super::*;
    use crate::control::receive::tests::founder;
    use crate::control::{ControlOptions, ControlStart, ControlWrite};
    use crate::state::{FIRST_SHARD, KeyspacePolicy, Member};

    /// Starts the founder on `disk`, and runs it until it has registered.
    fn start(disk: &mut Start, generation: u64) -> Control {
        let (first, mut out) = (founder(1, 7), Vec::new());
        let start = ControlStart {
            own: Member { generation, ..first.own },
            raft: Some(disk.clone()),
            cluster: first.state.cluster,
            shard: FIRST_SHARD,
            epoch: Epoch(1),
            policy: KeyspacePolicy::alone(),
        };
        let mut control =
            Control::new(ControlOptions::default(), start, 0, &mut out).expect("a valid log");
        for now_ms in [1, 1_000] {
            control.on_timeout(now_ms, &mut out);
            while !out.is_empty() {
                if let Action::Persist { ticket, write: ControlWrite::Raft(write) } = out.remove(0)
                {
                    disk.apply(write);
                    control.on_persisted(now_ms, ticket, &mut out);
                }
            }
        }
        assert!(control.is_start_agreed());
        control
    }

    fn halts(control: &mut Control, checkpoint: Checkpoint) -> bool {
        control.on_checkpoint(&checkpoint, &mut Vec::new());
        std::mem::take(&mut control.halted)
    }

    #[test]
    fn a_checkpoint_halts_only_a_sole_voter_with_another_history() {
        let of_member = |control: &Control| Checkpoint {
            configured_at: None,
            ..control.checkpoint(NodeId(1)).expect("a snapshot")
        };
        let mut disk = Start::default();
        let shared = of_member(&start(&mut disk, 10));
        let mut copy = disk.clone();
        let later = of_member(&start(&mut disk, 20));
        let mut original = start(&mut disk, 30);
        assert!(!halts(&mut original, shared) && !halts(&mut original, later));

        let mut restored = start(&mut copy, 40);
        assert_eq!(of_member(&restored).at, later.at, "only the generations differ");
        assert!(!halts(&mut restored, shared) && halts(&mut restored, later));
        // It has gone on alone, so its log is the longer one.
        assert!(halts(&mut start(&mut copy, 50), later));

        let of_copy = start(&mut copy, 60).checkpoint(NodeId(1)).expect("a snapshot");
        assert!(!halts(&mut original, of_copy), "the copy has no later voters");
        let of_successor = Checkpoint { configured_at: Some(later.at.index), ..later };
        assert!(halts(&mut start(&mut copy, 70), of_successor));
    }
}
