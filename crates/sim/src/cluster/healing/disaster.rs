//! Disk losses that no failover survives, and the operator's `trefoil cluster recover`.
//!
//! A recovery may lose acknowledged writes, so disasters strike only in runs whose operator also forces
//! failovers. All other checks still apply: one lease, unique epochs, log matching and convergence.

use std::sync::Arc;

use trefoil_cluster::control::{ControlView, Recovery};

use super::super::SHARD;
use super::super::agenda::MS;
use super::super::sabotage::Defect;
use super::super::world::{Event, World};

impl World {
    /// The newest view, if a disaster may strike now.
    fn view_before_disaster(&self) -> Option<Arc<ControlView>> {
        let healing = self.healing.as_ref()?;
        let is_allowed = healing.plan.forces && self.defect == Defect::None;
        let is_time = self.now > 2_000 * MS && !self.healed && !healing.has_had_disaster;
        healing.newest.clone().filter(|view| is_allowed && is_time && view.voters.len() >= 3)
    }

    /// A node with data is rarely outside the electable set, so each change of the set is checked.
    pub(super) fn watch_electable(&mut self) {
        if self.view_before_disaster().is_some() {
            self.agenda.put(self.now + MS, Event::ElectableChanged);
        }
    }

    /// Destroys the disks of all electable nodes, if another node has data.
    pub(crate) fn hit_electable_disks(&mut self) {
        let Some(view) = self.view_before_disaster() else { return };
        let Some(shard) = view.state.shards.get(&SHARD) else { return };
        let lost: Vec<_> = shard.electable.iter().filter_map(|node| self.slot_of(*node)).collect();
        self.strike_disaster("all electable nodes lose their disks", &lost);
    }

    /// Destroys the disks of a majority of the voters, if another node has data.
    pub(super) fn hit_voter_disks(&mut self) {
        let Some(view) = self.view_before_disaster() else { return };
        let voters = view.voters.iter().filter_map(|node| self.slot_of(*node));
        let lost: Vec<_> = voters.take(view.voters.len() / 2 + 1).collect();
        self.strike_disaster("a majority of the voters lose their disks", &lost);
    }

    fn strike_disaster(&mut self, fault: &'static str, lost: &[usize]) {
        let mut survivors = (0..self.nodes.len()).filter(|slot| !lost.contains(slot));
        if lost.is_empty() || !survivors.any(|slot| self.plan_recovery(slot).is_some()) {
            return;
        }
        self.met.fault(fault);
        self.trace(format_args!("{fault}: {lost:?}"));
        self.judge.promoted_against_the_rule();
        let at = self.now + self.dice.below(1_500) * MS;
        if let Some(healing) = &mut self.healing {
            (healing.recovers_at, healing.has_had_disaster) = (Some(at), true);
            healing.permits.forced = true;
        }
        for &slot in lost {
            self.begin_anew(slot, None);
        }
    }

    fn plan_recovery(&self, slot: usize) -> Option<Recovery> {
        let disk = &self.nodes[slot].disk;
        let is_gone = self.healing.as_ref()?.gone.contains(&disk.identity.node);
        let has_data = !is_gone && !disk.reseed && disk.log.end().lsn.0 > 0;
        Recovery::plan(disk.identity, &disk.papers.start, self.now / MS).ok().filter(|_| has_data)
    }

    /// Stops all nodes and recovers the most advanced one. One old member restarts with its disk, so
    /// that it has to be fenced; the other nodes are replaced.
    pub(super) fn recover_if_due(&mut self) {
        let due = self.healing.as_ref().and_then(|healing| healing.recovers_at);
        if due.is_none_or(|at| self.now < at) {
            return;
        }
        let slots = 0..self.nodes.len();
        slots.clone().for_each(|slot| self.kill(slot));
        let plans = slots.clone().filter_map(|slot| Some((slot, self.plan_recovery(slot)?)));
        let best = plans.max_by_key(|(slot, _)| self.nodes[*slot].disk.log.end());
        let Some((survivor, recovery)) = best else {
            return self.judge.broken("recovery", "no surviving node can be recovered");
        };
        self.met.event("clusters recovered");
        self.trace(format_args!("n{survivor} is recovered"));
        self.nodes[survivor].disk.papers.start = recovery.log;
        let others = slots.filter(|slot| *slot != survivor);
        let kept = others.clone().find(|slot| self.nodes[*slot].disk.papers.voters() >= 3);
        for slot in others.filter(|slot| Some(*slot) != kept) {
            self.begin_anew(slot, None);
        }
        if let Some(healing) = &mut self.healing {
            healing.recovers_at = None;
            healing.copies.clear();
        }
    }

    /// A fenced node exits, and the operator starts it again with an empty disk.
    pub(super) fn on_fenced(&mut self, slot: usize) {
        self.met.event("old members fenced");
        self.agenda.put(self.now, Event::Renew(slot));
    }
}
