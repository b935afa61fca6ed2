//! Admits new members, and registers the restarts of existing ones.
//!
//! A voter that has discarded its control log is refused, because it has forgotten its votes (rule
//! 4). So is a process older than the registered one.

use trefoil_clock::{NodeId, ShardId};

use super::capacity::Room;
use super::{Controller, ControllerInput, Decision, Purpose};
use crate::message::{Admission, Join, JoinRefused, Message};
use crate::sharding::{BY_NAME, Resident, choose_shard};
use crate::state::{Command, FIRST_SHARD, MEMBERS_MAX, Member, MemberKind, NodeName};

impl Controller {
    /// Handles a join request. The node retries until it is answered, which happens once its record
    /// is committed and it is in Raft's configuration.
    pub(crate) fn on_join(
        &mut self,
        from: NodeId,
        join: Join,
        input: &ControllerInput<'_>,
        out: &mut Vec<Decision>,
    ) {
        let Join { member, admission, shard: wanted } = join;
        let limit = self.limits.remove(&from);
        let is_pending = self.joining.contains_key(&from) || self.removing.contains_key(&from);
        let former = self.predecessor(input, from);
        if member.node != from || is_pending || former.is_some_and(|it| !self.is_dead(input, it)) {
            return;
        }
        let (known, name) = (input.state.members.get(&from), self.claimed_name(input, from));
        let conflict = || self.name_conflict(input, name.as_ref()?);
        if let Some(why) = refusal(input, &member, admission, wanted).or_else(conflict) {
            if why == JoinRefused::Removed {
                send(from, Message::Removed(input.committed), out);
            }
            return send(from, Message::JoinRefused(why), out);
        }
        if known == Some(&member) {
            if input.config.members().any(|node| node == from) {
                send(from, Message::Joined, out);
            }
            return;
        }
        // A name that is being committed may be this node's too.
        let is_blocked = !input.may_admit || self.is_name_pending(name.as_ref());
        if self.awaits_name(input, from) || (known.is_none() && is_blocked) {
            return;
        }
        let is_placed = known.is_none() && member.kind.has_data();
        let shard = match wanted {
            _ if !is_placed || !input.state.sharding.is_enabled() => None,
            None | Some(BY_NAME) if let Some(shard) = self.former_shard(input, &member) => {
                Some(shard)
            }
            Some(BY_NAME) if member.kind == MemberKind::Data => {
                match self.shard_by_name(input, from) {
                    Some(Ok(shard)) => Some(shard),
                    Some(Err(why)) => return send(from, Message::JoinRefused(why), out),
                    None => return,
                }
            }
            None | Some(BY_NAME) => self.choose_shard(input, &member),
            Some(shard) => Some(shard),
        };
        if let Some(limit) = limit.filter(|_| is_placed) {
            match self.room_for(input, from, shard.unwrap_or(FIRST_SHARD), limit) {
                Room::Enough => {}
                Room::Unknown => return,
                Room::Refused(why) => return send(from, Message::JoinRefused(why), out),
            }
        }
        if let Some(shard) = shard.filter(|_| member.kind == MemberKind::Data) {
            self.placing.insert(from, (shard, member.location.zone.clone()));
        }
        let command = match (shard, name) {
            _ if let Some(former) = former => {
                Command::JoinReplacing(member, shard.unwrap_or(FIRST_SHARD), former)
            }
            (shard, Some(name)) => Command::JoinNamed(member, shard.unwrap_or(FIRST_SHARD), name),
            (Some(shard), None) => Command::JoinShard(member, shard),
            (None, None) => Command::Join(member),
        };
        out.push(Decision::Propose { command, purpose: Purpose::Joining(from) });
    }

    fn is_name_pending(&self, name: Option<&NodeName>) -> bool {
        name.is_some() && self.joining.keys().any(|node| self.names.get(node) == name)
    }

    /// A node with a member's name or address has lost its disk, and returns to that member's
    /// shard.
    fn former_shard(&self, input: &ControllerInput<'_>, member: &Member) -> Option<ShardId> {
        let state = input.state;
        let is_alike = |node: &NodeId| {
            !state.is_retired(*node)
                && state.members.get(node).is_some_and(|it| it.kind == member.kind)
        };
        let namesake =
            self.names.get(&member.node).and_then(|it| state.names.namesakes(it).find(is_alike));
        let there =
            state.members.values().filter(|it| it.addresses.peers == member.addresses.peers);
        let mut there = there.filter(|it| it.kind == MemberKind::Data).map(|it| it.node);
        let former = self.predecessor(input, member.node).filter(is_alike);
        former.or(namesake).or_else(|| there.find(is_alike)).map(|lost| state.shard_of(lost))
    }

    /// A read replica goes to the shard that has the fewest in its zone.
    fn choose_shard(&self, input: &ControllerInput<'_>, member: &Member) -> Option<ShardId> {
        let state = input.state;
        if member.kind == MemberKind::ReadReplica {
            let nearby = |shard: &ShardId| {
                state.read_replicas_of(*shard).filter(|it| it.location == member.location).count()
            };
            return state.shards.keys().copied().min_by_key(nearby);
        }
        let data = || {
            let members = state.members.values().filter(|it| it.kind == MemberKind::Data);
            members.filter(|it| !state.is_retired(it.node))
        };
        // A member that has never responded has only just joined.
        let is_gone = |node| {
            input.progress.iter().any(|row| row.node == node && row.heard_ms.is_some())
                && self.is_dead(input, node)
        };
        let present = data().filter(|it| !is_gone(it.node));
        let present = present.map(|it| (state.shard_of(it.node), &it.location.zone));
        let admitted = self.placing.iter().filter(|(node, _)| self.joining.contains_key(node));
        let residents: Vec<Resident<'_>> = present
            .chain(admitted.map(|(_, (shard, zone))| (*shard, zone)))
            .map(|(shard, zone)| Resident { shard, zone })
            .collect();
        choose_shard(&state.sharding, &residents, &member.location.zone)
    }

    /// Notifies admitted nodes as soon as they are in Raft's configuration, which saves them a
    /// retry.
    pub(super) fn notify_joined(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        let takes_part = |node: &NodeId| input.config.members().any(|member| member == *node);
        for node in self.joined.extract_if(.., |node| takes_part(node)) {
            send(node, Message::Joined, out);
        }
    }
}

fn refusal(
    input: &ControllerInput<'_>,
    member: &Member,
    admission: Admission,
    wanted: Option<ShardId>,
) -> Option<JoinRefused> {
    let sharding = &input.state.sharding;
    // A draining shard may need a follower in order to finish.
    let is_open = |shard: &ShardId| match sharding.is_enabled() {
        _ if *shard == BY_NAME => true,
        true => sharding.shards.contains_key(shard),
        false => *shard == FIRST_SHARD,
    };
    match input.state.members.get(&member.node) {
        None if admission == Admission::Known => Some(JoinRefused::Removed),
        _ if input.state.misplaces(member) => Some(JoinRefused::Zone),
        None if input.state.members.len() >= MEMBERS_MAX => Some(JoinRefused::Full),
        None => wanted.filter(|it| !is_open(it)).map(|it| JoinRefused::NoShard(it.0)),
        Some(_) if admission != Admission::Known && input.config.is_voter(member.node) => {
            Some(JoinRefused::Voter)
        }
        Some(known) if known.generation > member.generation => Some(JoinRefused::OldGeneration),
        Some(_) => None,
    }
}

fn send(to: NodeId, message: Message, out: &mut Vec<Decision>) {
    out.push(Decision::Send { to, message });
}
