//! Applies commands to the member table.

use trefoil_clock::NodeId;
use trefoil_cluster::state::NAME_BYTES_MAX;

use super::placement::N_MAX;
use super::{
    Candidate, Command, Group, IDS_MAX, Member, Mode, NODES_MAX, Refusal, ReplicaId, State, Table,
    Target,
};

impl Table {
    /// Returns the table after `command`. Repeating a command that took effect changes nothing.
    ///
    /// # Errors
    /// The command does not apply to this table.
    pub fn after(&self, command: &Command) -> Result<Table, Refusal> {
        let mut next = self.clone();
        match command {
            Command::Join(candidate) => next.join(candidate)?,
            Command::Announce(node, endpoints) => {
                let (id, _) = self.member_of(*node).ok_or(Refusal::Removed)?;
                next.member_mut(id)?.nodes.insert(*node, endpoints.clone());
            }
            Command::Drain(id) => next.drain(*id)?,
            Command::Evict(target) => next.evict(*target)?,
            Command::Replace(id) => next.replace(*id)?,
            Command::SetN(n) => next.set_n(*n)?,
            Command::Done { node, step } => next.on_done(*node, *step),
            Command::Name(_, name) if name.text.len() > NAME_BYTES_MAX => {
                return Err(Refusal::InvalidName);
            }
            Command::Name(node, name) => _ = next.names.insert(*node, name.clone()),
        }
        let is_listed = |node: &NodeId| next.members.iter().any(|it| it.nodes.contains_key(node));
        next.names.retain(|node, _| is_listed(node));
        if next != *self {
            next.version.revision += 1;
            if cfg!(debug_assertions) && self.is_valid() {
                next.validate_after(self);
            }
        }
        Ok(next)
    }

    /// Asserts what every command preserves, whatever its arguments. `before` must be valid.
    fn validate_after(&self, before: &Table) {
        assert!(self.is_valid(), "a command keeps the table valid");
        assert!(self.members.len() >= before.members.len(), "a replica id is never freed");
        for (old, new) in before.members.iter().zip(&self.members) {
            assert_eq!(old.first_node, new.first_node, "a replica id is never reused");
            assert!(old.state != State::Removed || old == new, "a removed member never changes");
        }
        let is_known = |node| self.member_of(node).is_some() || self.removed_nodes.contains(&node);
        assert!(before.nodes().all(|(node, _)| is_known(node)), "a removal is recorded");
        assert!(before.removed_nodes.is_subset(&self.removed_nodes), "a removal is permanent");
        if let (Some(old), Some(new)) = (&before.round, &self.round) {
            let is_same_phase = old.step == new.step && old.phase == new.phase;
            assert!(is_same_phase || new.step > old.step, "each phase has a higher step");
        }
    }

    /// Returns the first table of a new Raft group, which `survivor` starts without the `lost`.
    ///
    /// The survivor knows every replica id that was ever used, because an id stays
    /// [reserved](State::Reserved) until all nodes have stored it.
    pub(crate) fn recovered(&self, survivor: NodeId, lost: &[Target]) -> Result<Table, Refusal> {
        let evict = |table: Table, target: &Target| table.after(&Command::Evict(*target));
        let mut next = lost.iter().try_fold(self.clone(), evict)?;
        let recoveries = self.version.group.recoveries + 1;
        next.version.group = Group { recoveries, founder: survivor };
        Ok(next)
    }

    fn member_mut(&mut self, id: ReplicaId) -> Result<&mut Member, Refusal> {
        self.members.get_mut(usize::from(id)).ok_or(Refusal::Unknown)
    }

    fn has_active_member_besides(&self, id: ReplicaId) -> bool {
        self.live().any(|(other, member)| other != id && member.state == State::Active)
    }

    fn check_idle(&self) -> Result<(), Refusal> {
        self.progress().map_or(Ok(()), |progress| Err(Refusal::Busy(progress)))
    }

    fn join(&mut self, candidate: &Candidate) -> Result<(), Refusal> {
        let member = candidate.to_member(State::Reserved)?;
        if self.member_of(candidate.node).is_some() {
            return Ok(());
        }
        if self.removed_nodes.contains(&candidate.node) {
            return Err(Refusal::Removed);
        }
        if self.nodes().count() >= NODES_MAX {
            return Err(Refusal::Full);
        }
        let conflicts = |other: &Member| {
            other.nodes.values().all(|at| at.peer == candidate.endpoints.peer)
                || (self.mode == Mode::Leaderless && other.name == candidate.name)
        };
        if let Some((_, other)) = self.live().find(|(_, other)| conflicts(other)) {
            return Err(Refusal::Taken(other.name.clone()));
        }
        let is_its_region = |it: &&mut Member| it.name == member.name && it.state == State::Active;
        if let Some(region) = self.members.iter_mut().find(is_its_region) {
            region.nodes.extend(member.nodes);
            return Ok(());
        }
        self.check_idle()?;
        if self.members.len() >= IDS_MAX {
            return Err(Refusal::OutOfIds);
        }
        self.members.push(member);
        self.start_change();
        Ok(())
    }

    fn drain(&mut self, id: ReplicaId) -> Result<(), Refusal> {
        match self.member_mut(id)?.state {
            State::Leaving => return Ok(()),
            State::Removed | State::Reserved => return self.evict(Target::Member(id)),
            State::Joining | State::Active => self.check_idle()?,
        }
        if !self.has_active_member_besides(id) {
            return Err(Refusal::Last);
        }
        self.member_mut(id)?.state = State::Leaving;
        self.start_change();
        Ok(())
    }

    fn evict(&mut self, target: Target) -> Result<(), Refusal> {
        let id = match target {
            Target::Node(node) => return self.evict_node(node),
            Target::Member(id) => id,
        };
        if self.member_mut(id)?.state == State::Removed && self.vacancy != Some(id) {
            return Ok(());
        }
        if !self.has_active_member_besides(id) {
            // Only a leaving member can still have the data, so it has to stay.
            let leaving =
                self.live().find(|(other, it)| *other != id && it.state == State::Leaving);
            let (leaving, _) = leaving.ok_or(Refusal::Last)?;
            self.member_mut(leaving)?.state = State::Active;
        }
        self.vacancy = None;
        self.mark_removed(id);
        self.start_round();
        Ok(())
    }

    fn evict_node(&mut self, node: NodeId) -> Result<(), Refusal> {
        let Some((id, region)) = self.member_of(node) else { return Ok(()) };
        if region.nodes.len() == 1 {
            return Err(Refusal::Last);
        }
        self.member_mut(id)?.nodes.remove(&node);
        self.removed_nodes.insert(node);
        if self.round.is_some() {
            self.start_round();
        }
        Ok(())
    }

    fn replace(&mut self, id: ReplicaId) -> Result<(), Refusal> {
        if self.member_mut(id)?.state == State::Removed {
            return Ok(());
        }
        self.evict(Target::Member(id))?;
        // A member that is already joining is the replacement.
        if self.live().all(|(_, member)| member.state == State::Active) {
            self.vacancy = Some(id);
        }
        Ok(())
    }

    fn set_n(&mut self, n: u8) -> Result<(), Refusal> {
        let idle = self.check_idle();
        let placement = self.placement.as_mut().ok_or(Refusal::NotSharded)?;
        if !(2..=N_MAX).contains(&n) {
            return Err(Refusal::InvalidN);
        }
        if placement.n != n {
            idle?;
            placement.n = n;
            self.start_change();
        }
        Ok(())
    }
}
