//! Disks that are lost, and old copies of them that come back: as another node, or, by somebody's mistake,
//! as if nothing had happened (pitfalls 8, 11 and 19).

use super::super::SHARD;
use super::super::agenda::MS;
use super::super::disk::Disk;
use super::super::network::Told;
use super::super::sabotage::Defect;
use super::super::world::{CLUSTER, World};

impl World {
    /// How many more voters may forget what they are.
    fn may_lose_voter(&self, slot: usize) -> bool {
        let Some(healing) = &self.healing else { return false };
        let Some(newest) = &healing.newest else { return false };
        let own = self.nodes[slot].disk.identity.node;
        let dead = newest.voters.iter().filter(|node| healing.gone.contains(node)).count();
        let settled = healing.voters_changed_at + 2_000 * MS < self.now
            && healing.voter_leaves_until < self.now;
        let agree = (0..self.nodes.len())
            .filter_map(|slot| self.part_of(slot)?.view.as_ref())
            .all(|view| view.voters == newest.voters);
        let formed = settled
            && healing.recovers_at.is_none()
            && agree
            && newest.state.barred.is_empty()
            && newest.state.members.len() >= self.nodes.len()
            && newest.voters.len() >= 3;
        formed && (!newest.voters.contains(&own) || dead + 1 < newest.voters.len().div_ceil(2))
    }

    /// Whether two nodes or more had to begin anew.
    pub(crate) fn has_lost_two(&self) -> bool {
        self.healing.as_ref().is_some_and(|healing| healing.gone.len() > 1)
    }

    /// Whether this is the last electable node with data. Its loss is a disaster, which needs
    /// `cluster recover`.
    fn is_spared(&self, slot: usize) -> bool {
        let newest = self.healing.as_ref().and_then(|healing| healing.newest.as_ref());
        let shard = newest.and_then(|view| view.state.shards.get(&SHARD));
        let holds = |other: usize| {
            let disk = &self.nodes[other].disk;
            other != slot
                && shard.is_some_and(|shard| shard.electable.contains(&disk.identity.node))
                && disk.identity.cluster == CLUSTER
                && disk.log.end().lsn.0 > 0
        };
        !(0..self.nodes.len()).any(holds)
    }

    /// A voter or another node starts empty, under another name: it does not vote as if it remembered.
    pub(super) fn hit_lost_disk(&mut self, slot: usize) {
        let spared = self.is_spared(slot) || self.nodes[slot].process.is_none();
        if spared || !self.may_lose_voter(slot) || !self.may_lose() {
            return self.hit_voter_disks();
        }
        self.met.fault("disk lost");
        self.trace(format_args!("n{slot} loses its disk"));
        self.begin_anew(slot, None);
    }

    /// An old copy of a disk comes back, under another name.
    pub(super) fn hit_old_copy(&mut self, slot: usize) {
        let copy = self.healing.as_mut().and_then(|healing| healing.copies.remove(&slot));
        let Some(copy) = copy.filter(|_| !self.is_spared(slot) && self.may_lose_voter(slot)) else {
            let disk = self.nodes[slot].disk.clone();
            if disk.identity.cluster == CLUSTER
                && !disk.reseed
                && let Some(healing) = &mut self.healing
            {
                healing.copies.insert(slot, disk);
            }
            return;
        };
        if self.nodes[slot].process.is_none() || !self.may_lose() {
            return;
        }
        self.met.fault("disk restored from an old copy");
        self.trace(format_args!("n{slot} gets an old copy of its disk"));
        self.begin_anew(slot, Some(copy));
    }

    /// An old copy comes back under the same name. Its node believes that nothing has happened; the others
    /// know better once it is agreed upon that it had more than that.
    pub(super) fn hit_put_back(&mut self, slot: usize) {
        let copy = self.healing.as_ref().and_then(|healing| healing.copies.get(&slot).cloned());
        let Some(copy) = copy else { return self.copy_disks() };
        let spared = self.is_spared(slot) || self.nodes[slot].process.is_none();
        if spared || !self.is_known_to_be_old(slot, &copy) || !self.may_lose_voter(slot) {
            return;
        }
        if !self.may_lose() {
            return;
        }
        self.met.fault("disk put back under the same name");
        self.trace(format_args!("n{slot}'s disk is what it was, at {:?}", copy.log.end()));
        self.break_clients(slot);
        self.drop_links(slot, Told::No);
        let node = &mut self.nodes[slot];
        (node.process, node.paused_until) = (None, 0);
        let name = copy.identity.node;
        node.disk = copy;
        self.judge.on_disk_lost(name);
        if let Some(healing) = &mut self.healing {
            healing.copies.remove(&slot);
            healing.gone.insert(name);
        }
        self.start_later(slot);
        // It does most harm where nobody else is there who knows.
        let leader = self.leading_slot();
        if leader != slot && self.dice.one_in(2) {
            self.hit_isolation(leader);
        }
    }

    /// Copies of all disks of which there is none yet.
    fn copy_disks(&mut self) {
        for slot in 0..self.nodes.len() {
            let disk = &self.nodes[slot].disk;
            let belongs = disk.identity.cluster == CLUSTER
                && disk.papers.start.belongs_to_others(disk.identity.node);
            if belongs
                && !disk.reseed
                && let Some(healing) = &mut self.healing
            {
                healing.copies.entry(slot).or_insert_with(|| disk.clone());
            }
        }
    }

    /// Whether every other node knows that this one had more of the control log than the copy holds.
    fn is_known_to_be_old(&self, slot: usize, copy: &Disk) -> bool {
        let own = self.nodes[slot].disk.identity.node;
        let had = copy.papers.last();
        let voted = copy.papers.voters() > 1;
        let knows = |other: usize| {
            self.part_of(other).is_some_and(|part| {
                let held = part.control.state().held.get(&own).copied().unwrap_or_default();
                let applied = part.view.as_ref().map(|view| view.index).unwrap_or_default();
                let unheld = self.defect == Defect::OldCopyTrusted && applied > had;
                (held > had || unheld) && self.nodes[other].disk.papers.last() >= applied
            })
        };
        voted && (0..self.nodes.len()).filter(|other| *other != slot).all(knows)
    }
}
