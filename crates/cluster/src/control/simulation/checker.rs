//! Checks the safety properties against the true state of all nodes.
//!
//! * At most one node holds a lease at any time.
//! * Each Raft term and each epoch has one leader.
//! * A new leader has every record acknowledged in earlier epochs.
//! * A leader is revoked as silent only if a majority of the voters has missed it.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Epoch, NodeId};

use super::machine::Machine;
use super::replica::Record;
use crate::raft::Term;

pub(super) const TWO_LEASES: &str = "hold a lease at the same time";
pub(super) const LACKS: &str = "lacks what was acknowledged";
pub(super) const REVOKED_THOUGH_HEARD: &str = "though a majority heard its leader";
pub(super) const AT_REST: &str = "when all came to rest";

/// The greatest age of a silence report that can still count: its network delay plus the time for
/// which it stays fresh.
const STALE_MS: u64 = 900;

/// The history that the checks need.
#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The shortest true time that the fastest clock can measure as `failover_ms`.
    silent_ms: u64,
    /// The acknowledged record at each LSN, and the epoch that first acknowledged it.
    acknowledged: BTreeMap<usize, (Record, Epoch)>,
    raft_leaders: BTreeMap<Term, NodeId>,
    grants: BTreeMap<Epoch, NodeId>,
    /// When each voter last renewed a lease, and when its last long silence ended.
    voters: BTreeMap<NodeId, Renewals>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Renewals {
    answered: (u64, u64),
    silence_ended_ms: Option<u64>,
}

impl Checker {
    /// A checker for a cluster that revokes a leader after `failover_ms` on some node's clock.
    pub(super) fn new(failover_ms: u64) -> Checker {
        Checker { silent_ms: failover_ms * 93 / 100, ..Checker::default() }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Checks the invariants that hold after every event.
    pub(super) fn check(
        &mut self,
        now_ms: u64,
        machines: &BTreeMap<NodeId, Machine>,
    ) -> Result<(), String> {
        let holders: Vec<NodeId> =
            machines.values().filter(|it| it.holds_lease(now_ms)).map(|it| it.node).collect();
        // A node that has not been admitted yet leads its own cluster of one.
        let of_cluster = |node: &&NodeId| {
            let control = machines[*node].control.as_ref().expect("it is up");
            control.state.cluster == trefoil_clock::ClusterId(1)
        };
        if holders.iter().filter(of_cluster).count() > 1 {
            return Err(format!("{holders:?} {TWO_LEASES}, at {now_ms}"));
        }
        for machine in machines.values() {
            let Some(control) = &machine.control else { continue };
            let watch = control.watches.get(&control.shard);
            self.note_answers(now_ms, machine.node, watch.map_or(0, |it| it.voter.renewed_ms()));
            let is_ours = control.state.cluster == trefoil_clock::ClusterId(1);
            if is_ours && control.raft.is_leader() {
                let (term, node) = (control.raft.term(), machine.node);
                let known = *self.raft_leaders.entry(term).or_insert(node);
                if known != node {
                    return Err(format!("{known} and {node} lead in {term:?}"));
                }
            }
        }
        Ok(())
    }

    fn note_answers(&mut self, now_ms: u64, node: NodeId, renewed_ms: u64) {
        let silent_ms = self.silent_ms;
        let renewals = self.voters.entry(node).or_default();
        let (known_ms, at_ms) = renewals.answered;
        if known_ms != renewed_ms {
            if now_ms.saturating_sub(at_ms) >= silent_ms {
                renewals.silence_ended_ms = Some(now_ms);
            }
            renewals.answered = (renewed_ms, now_ms);
        }
    }

    /// Records a reply from a leader that holds its lease.
    pub(super) fn on_acknowledged(
        &mut self,
        place: usize,
        record: Record,
        epoch: Epoch,
    ) -> Result<(), String> {
        let (known, _) = *self.acknowledged.entry(place).or_insert((record, epoch));
        if known == record {
            return Ok(());
        }
        Err(format!("{record:?} was acknowledged at {place}, where {known:?} was before"))
    }

    /// Checks a node that starts to lead.
    pub(super) fn on_lead(
        &mut self,
        node: NodeId,
        epoch: Epoch,
        log: &[Record],
    ) -> Result<(), String> {
        let known = *self.grants.entry(epoch).or_insert(node);
        if known != node {
            return Err(format!("{known} and {node} were granted {epoch}"));
        }
        // A node may learn of its grant after later epochs have begun. It gets no lease, so only
        // earlier epochs matter.
        let before = self.acknowledged.iter().filter(|(_, (_, by))| *by < epoch);
        for (&place, (record, _)) in before {
            if log.get(place - 1) != Some(record) {
                return Err(format!("{node} leads in {epoch} and {LACKS}: {record:?} at {place}"));
            }
        }
        Ok(())
    }

    /// Checks a proposal to revoke a silent leader.
    pub(super) fn on_silent(
        &self,
        now_ms: u64,
        epoch: Epoch,
        voters: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let missed = |node: &&NodeId| {
            let Some(renewals) = self.voters.get(node) else { return true };
            let silent = now_ms.saturating_sub(renewals.answered.1) >= self.silent_ms;
            silent || renewals.silence_ended_ms.is_some_and(|at_ms| at_ms + STALE_MS >= now_ms)
        };
        if voters.iter().filter(missed).count() > voters.len() / 2 {
            return Ok(());
        }
        Err(format!("{epoch} is revoked {REVOKED_THOUGH_HEARD}, at {now_ms}: {:?}", self.voters))
    }
}
