//! Who is electable, and by which rule: agreed upon before it counts (rule 10).

use trefoil_clock::NodeId;
use trefoil_replication::single_leader::{AckPolicy, Acks};

use super::super::agenda::MS;
use super::super::process::Role;
use super::super::sabotage::Defect;
use super::super::world::World;
use super::orders::Order;
use super::part::{Electable, Part, Saved};

/// See [`World::absent_after_ms`].
const ABSENT_AFTER_MS: u64 = 250;

impl World {
    /// How long a member that is gone is waited for.
    pub(crate) fn absent_after_ms(&self, slot: usize) -> Option<u64> {
        self.is_managed(slot).then_some(ABSENT_AFTER_MS)
    }

    /// Members are to be written down where elections look.
    pub(crate) fn publish_members(&mut self, slot: usize, members: Vec<NodeId>) {
        let rule = self.rule(slot);
        let Some(part) = self.part(slot) else { return };
        let acks = part.members.acks.more_careful(rule, members.len());
        if self.defect == Defect::ElectableEarly {
            let early = &members;
            self.with_leader(slot, |core, now, out| core.on_members_persisted(now, early, out));
        }
        self.publish(slot, Saved { acks, nodes: members });
    }

    /// Asks for members to be agreed upon.
    fn publish(&mut self, slot: usize, saved: Saved) {
        let Some(epoch) = self.led_epoch(slot) else { return };
        let own = self.nodes[slot].disk.identity.node;
        let Some(part) = self.part(slot) else { return };
        let is_asked = *part.asked.newest().unwrap_or(&part.members) == saved;
        if is_asked {
            return;
        }
        self.trace(format_args!("n{slot} asks for electable {saved:?}"));
        let Some(part) = self.part(slot) else { return };
        let nodes = saved.nodes.iter().copied().chain([own]).collect();
        let acks = saved.acks;
        part.asked.add(saved);
        part.electable = Some(Electable { epoch, nodes, acks });
        self.met.event("electable sets asked for");
        self.wake_control(slot);
        self.strike_change(slot);
    }

    pub(super) fn on_published(&mut self, slot: usize, published: &Electable) {
        if self.led_epoch(slot) != Some(published.epoch) {
            return;
        }
        let own = self.nodes[slot].disk.identity.node;
        let nodes: Vec<NodeId> =
            published.nodes.iter().copied().filter(|&node| node != own).collect();
        let Some(part) = self.part(slot) else { return };
        part.members = Saved { acks: published.acks, nodes: nodes.clone() };
        part.asked.on_agreed(&part.members);
        self.met.event("electable sets agreed upon");
        self.nodes[slot].disk.members.clone_from(&nodes);
        let waived = published.acks == Acks::Async;
        self.with_leader(slot, |core, now, out| {
            core.on_members_persisted(now, &nodes, out);
            if waived {
                core.on_waived(now, out);
            }
        });
    }

    /// The own log is to be enough: elections have to know it before.
    pub(crate) fn waive(&mut self, slot: usize) {
        let is_agreed = |part: &Part| {
            part.asked.all().chain([&part.members]).all(|saved| saved.acks == Acks::Async)
        };
        if self.is_managed(slot) && self.part_of(slot).is_some_and(|part| !is_agreed(part)) {
            return self.save_acks(slot, Acks::Async);
        }
        self.with_leader(slot, |core, now, out| core.on_waived(now, out));
    }

    /// The rule that elections are to go by: while the own log is enough, they can't rely on more.
    fn rule(&self, slot: usize) -> Acks {
        match self.nodes[slot].process.as_ref().map(|process| &process.role) {
            Some(Role::Leading(leading)) if leading.core.is_degrading() => Acks::Async,
            _ => self.policy_of(slot).acks,
        }
    }

    /// The rule of acknowledgements in force, or that of two of which more have to be heard.
    pub(crate) fn keep_acks(&mut self, slot: usize) {
        if !self.is_managed(slot) {
            return;
        }
        let wanted = self.policy_of(slot).acks;
        let Role::Leading(leading) = &self.process(slot).role else { return };
        let is_taken_over = leading.core.policy().acks == wanted;
        let acks = match is_taken_over && leading.core.is_policy_in_force() {
            true => self.rule(slot),
            false => self.careful_acks(slot),
        };
        self.save_acks(slot, acks);
    }

    /// Who left the cluster since it was to become electable is never agreed upon.
    pub(crate) fn drop_strangers(&mut self, slot: usize) {
        let Some(part) = self.part_of(slot).filter(|_| self.is_managed(slot)) else { return };
        let members = &part.control.state().members;
        let is_stranger = |node: &&NodeId| !members.contains_key(node);
        let Some(&stranger) = part.next_members().iter().find(is_stranger) else { return };
        self.with_leader(slot, |core, now, out| core.on_member_refused(now, stranger, out));
        let acks = self.careful_acks(slot);
        let Role::Leading(leading) = &self.process(slot).role else { return };
        let nodes = leading.core.members();
        if self.part_of(slot).is_some_and(|part| part.next_members().contains(&stranger)) {
            self.publish(slot, Saved { acks, nodes });
        }
    }

    fn careful_acks(&self, slot: usize) -> Acks {
        let after = self.rule(slot);
        let Some(part) = self.part_of(slot) else { return after };
        part.members.acks.more_careful(after, part.next_members().len())
    }

    fn save_acks(&mut self, slot: usize, acks: Acks) {
        if !self.is_managed(slot) {
            return;
        }
        let Some(part) = self.part(slot) else { return };
        let nodes = part.next_members().clone();
        self.publish(slot, Saved { acks, nodes });
    }

    /// The policy that a leader begins with: by the rule that elections go by now, if the policy's own one
    /// would have them hear more members. That one comes into force once it is agreed upon.
    pub(crate) fn first_policy(&mut self, slot: usize) -> AckPolicy {
        let policy = self.policy_of(slot);
        if !self.is_managed(slot) || self.defect == Defect::ElectableEarly {
            return policy;
        }
        let Some(part) = self.part(slot) else { return policy };
        let Saved { acks, nodes } = &part.members;
        if acks.more_careful(policy.acks, nodes.len()) == *acks {
            return policy;
        }
        let first = AckPolicy { acks: *acks, ..policy };
        part.orders.push_back(Order::Reconfigure);
        self.met.event("leaders that begin by an older rule");
        self.wake_peers(slot, MS);
        first
    }

    /// Whether the rule that is to come has to be agreed upon first.
    pub(super) fn is_rule_unpublished(&mut self, slot: usize) -> bool {
        if self.defect == Defect::ElectableEarly
            || !self.is_managed(slot)
            || self.led_epoch(slot).is_none()
        {
            return false;
        }
        let acks = self.careful_acks(slot);
        let Some(part) = self.part(slot) else { return false };
        let members = part.next_members().len();
        // What was asked for before may still be agreed upon, and then elections would go by that.
        let is_careful = |asked: &Saved| asked.acks.more_careful(acks, members) == asked.acks;
        if part.members.acks == acks && part.asked.all().all(is_careful) {
            return false;
        }
        let nodes = part.next_members().clone();
        self.publish(slot, Saved { acks, nodes });
        true
    }

    /// The policy is another one from here on.
    pub(super) fn reconfigure(&mut self, slot: usize) {
        let policy = self.policy_of(slot);
        let acks = self.careful_acks(slot);
        self.save_acks(slot, acks);
        let Role::Leading(leading) = &mut self.process(slot).role else { return };
        leading.policy = policy;
        self.with_leader(slot, |core, now, out| core.set_policy(now, policy, out));
        self.keep_acks(slot);
    }
}
