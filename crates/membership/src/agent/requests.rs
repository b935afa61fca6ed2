//! Operators' requests. Each is retried until the table shows its effect or its time is up.

use trefoil_clock::NodeId;

use super::{Agent, Liveness};
use crate::stored::Stored;
use crate::table::{Command, Refusal, State, Target};

/// Long enough for an election, and for gossip to notice a node that has just died.
const TIMEOUT_MS: u64 = 10_000;

/// An operator's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Commits a command.
    Change(Command),
    /// Sets the replication factor, even if the cluster then refuses calls that clients make.
    ForceN(u8),
    /// Removes lost members without a majority, by starting a new Raft group on this node.
    Recover(Vec<Target>),
    /// Removes a running node that its region no longer needs.
    Release(NodeId),
}

pub(super) struct Pending {
    id: u64,
    request: Request,
    until_ms: u64,
    is_proposed: bool,
    /// When the members were first asked for their memory use.
    measured_ms: Option<u64>,
}

impl Agent {
    /// Starts a request. Its answer appears in the output under `id`.
    pub fn request(&mut self, now_ms: u64, id: u64, request: Request) {
        if matches!(request, Request::Recover(_)) {
            self.versions.clear();
        }
        self.pending.push(Pending {
            id,
            request,
            until_ms: now_ms + TIMEOUT_MS,
            is_proposed: false,
            measured_ms: None,
        });
        self.retry_at_ms = 0;
    }

    pub(super) fn retry_requests(&mut self) {
        for mut pending in std::mem::take(&mut self.pending) {
            let mut result = match &pending.request {
                Request::Change(Command::SetN(n)) => self.try_set_n(*n, &mut pending.measured_ms),
                Request::Change(command) => self.try_change(command, &mut pending.measured_ms),
                Request::ForceN(n) => self.try_change(&Command::SetN(*n), &mut pending.measured_ms),
                Request::Recover(lost) => self.try_recover(lost, &mut pending.measured_ms),
                Request::Release(node) => self.try_release(*node),
            };
            pending.is_proposed |= result == Err(Refusal::TimedOut);
            if result.as_ref().is_err_and(may_pass) {
                if self.now_ms < pending.until_ms {
                    self.pending.push(pending);
                    continue;
                }
                if pending.is_proposed {
                    result = Err(Refusal::TimedOut);
                }
            } else if pending.is_proposed
                && matches!(result, Err(Refusal::NoRoom(_) | Refusal::CrossSlot { .. }))
            {
                // The earlier proposal may still commit.
                result = Err(Refusal::TimedOut);
            }
            self.output.answers.push((pending.id, result));
        }
        // A group of one commits at once.
        if self.raft.config().members().count() == 1 && !self.pending.is_empty() {
            self.retry_at_ms = 0;
        }
    }

    fn try_set_n(&mut self, n: u8, measured_ms: &mut Option<u64>) -> Result<(), Refusal> {
        let command = Command::SetN(n);
        self.check_calls_for_n(&self.table().after(&command)?, measured_ms)?;
        self.try_change(&command, measured_ms)
    }

    fn try_change(
        &mut self,
        command: &Command,
        measured_ms: &mut Option<u64>,
    ) -> Result<(), Refusal> {
        let (table, next) = (self.table(), self.table().after(command)?);
        if next.version == table.version {
            return Ok(());
        }
        table.member_of(self.node).ok_or(Refusal::Removed)?;
        match *command {
            Command::Evict(target) => self.check_stopped(target)?,
            Command::Replace(id) => self.check_stopped(Target::Member(id))?,
            Command::Drain(id) => {
                let member = &table.members[usize::from(id)];
                let is_down = |node: &NodeId| self.detector.liveness(*node) == Liveness::Down;
                if member.state == State::Active && member.nodes.keys().all(is_down) {
                    // The refusal advises --force, which needs a majority.
                    self.raft.leader().ok_or(Refusal::NoMajority)?;
                    return Err(Refusal::Down(member.name.clone()));
                }
            }
            _ => {}
        }
        self.raft.leader().ok_or(Refusal::NoMajority)?;
        if let Command::Drain(_) | Command::Evict(Target::Member(_)) | Command::SetN(_) = command {
            self.check_capacity(&next, measured_ms)?;
        }
        self.propose(command.clone(), Some(self.table().version.revision));
        Err(Refusal::TimedOut)
    }

    fn try_release(&mut self, node: NodeId) -> Result<(), Refusal> {
        let command = Command::Evict(Target::Node(node));
        if self.table().after(&command)?.version == self.table().version {
            return Ok(());
        }
        self.raft.leader().ok_or(Refusal::NoMajority)?;
        self.propose(command, Some(self.table().version.revision));
        Err(Refusal::TimedOut)
    }

    fn check_stopped(&self, target: Target) -> Result<(), Refusal> {
        let mut nodes = self.table().nodes_of(target).into_iter();
        let running = nodes.find(|node| self.detector.liveness(*node) != Liveness::Down);
        running.map_or(Ok(()), |node| Err(Refusal::Running(node)))
    }

    /// Fails unless the lost nodes are down and the Raft group has no leader.
    fn check_frozen(&self, lost: &[Target]) -> Result<(), Refusal> {
        lost.iter().try_for_each(|target| self.check_stopped(*target))?;
        if self.raft.leader().is_some() {
            return Err(Refusal::HasMajority);
        }
        Ok(())
    }

    fn try_recover(
        &mut self,
        lost: &[Target],
        measured_ms: &mut Option<u64>,
    ) -> Result<(), Refusal> {
        self.table().member_of(self.node).ok_or(Refusal::Removed)?;
        let table = self.table().recovered(self.node, lost)?;
        if let Err(refusal) = self.check_frozen(lost) {
            // A survivor's version counts only if it was reported after the group had stopped.
            self.versions.clear();
            return Err(refusal);
        }
        // A survivor with a newer table may already have acted on it.
        let is_missing = |node: &NodeId| {
            *node != self.node
                && table.state_of(*node) != State::Reserved
                && (self.detector.liveness(*node) != Liveness::Alive
                    || self.versions.get(node) != Some(&self.table().version))
        };
        if let Some(node) = table.nodes().map(|(node, _)| node).find(is_missing) {
            return Err(Refusal::SurvivorMissing(node));
        }
        self.check_capacity(&table, measured_ms)?;
        self.enter_group(Stored::of_founder(table));
        Ok(())
    }
}

/// Whether a refusal may end with the next election, gossip round or commit.
fn may_pass(refusal: &Refusal) -> bool {
    use Refusal::{HasMajority, Measuring, NoMajority, Running, SurvivorMissing, TimedOut};
    matches!(
        refusal,
        HasMajority | Measuring | NoMajority | Running(_) | SurvivorMissing(_) | TimedOut
    )
}
