//! Compares the policies with the members, so that advice names only steps that can succeed.

use trefoil_replication::single_leader::{Acks, Place, Shortage};

use super::group::{Group, Member};

/// `r` and `w`, each if it is a number. Such a quorum does not shrink with the cluster.
#[derive(Clone, Copy, Default, Debug)]
pub struct NumericQuorums(pub [Option<usize>; 2]);

impl NumericQuorums {
    fn above(self, replicas: usize) -> impl Iterator<Item = (&'static str, usize)> {
        let named = ["r", "w"].into_iter().zip(self.0);
        named.filter_map(move |(name, size)| Some((name, size.filter(|size| *size > replicas)?)))
    }

    /// The command that lowers the quorums to `replicas`, if one is larger.
    #[must_use]
    pub fn lowering(self, replicas: usize) -> Option<String> {
        let words = Vec::from_iter(self.above(replicas).map(|(it, _)| format!("{it}={replicas}")));
        (!words.is_empty()).then(|| format!("`trefoil keyspace alter default {}`", words.join(" ")))
    }

    /// The reason for refusing a change that would leave `replicas`, if those are too few.
    #[must_use]
    pub fn refusal(self, replicas: usize) -> Option<String> {
        let ((name, size), command) = (self.above(replicas).next()?, self.lowering(replicas)?);
        Some(format!(
            "{name} is {size}, but only {replicas} replicas would remain; lower it first with \
             {command}"
        ))
    }
}

impl Group {
    fn places_without(&self, ids: &[String]) -> Vec<Place<'_>> {
        let rest = self.members.iter().filter(|it| it.kind == "data" && !ids.contains(&it.node));
        rest.map(|it| (it.region.as_str(), it.zone.as_str())).collect()
    }

    fn acks(&self) -> Option<Acks> {
        Acks::parse(&self.keyspaces.first()?.acks)
    }

    /// The policy that the group does not have the members for.
    pub(super) fn shortage(&self) -> Option<Shortage> {
        Shortage::of(self.acks()?, &self.control.leader_zones, &self.places_without(&[]))
    }

    /// The policy for which the cluster would refuse to remove these nodes.
    #[must_use]
    pub fn shortage_without(&self, ids: &[String]) -> Option<Shortage> {
        let rest = self.places_without(ids);
        if rest.is_empty() || rest.len() == self.places_without(&[]).len() {
            return None;
        }
        let acks = if self.has_default_policy { Acks::Async } else { self.acks()? };
        Shortage::of(acks, &self.control.leader_zones, &rest)
    }

    /// The advice if starting every member would still not satisfy `acks`.
    pub(super) fn advice_on_acks(&self) -> Option<String> {
        let shortage = match self.managed {
            true => Shortage::of_acks(self.acks()?, &self.places_without(&[])),
            false => Shortage::of_followers(self.acks()?, self.promise.as_ref()?.members?),
        };
        shortage.map(|it| format!("even with all members up, the group has {it}: {}", it.remedy()))
    }

    /// The advice if starting every replica would still not satisfy `r` and `w`.
    pub(super) fn advice_on_quorums(&self) -> Option<String> {
        let promise = self.promise.as_ref()?;
        let sizes = [promise.r, promise.w].map(|size| usize::try_from(size).ok());
        let replicas = promise.replicas?;
        let command = NumericQuorums(sizes).lowering(replicas)?;
        Some(format!("a key has only {replicas} replicas: add replicas, or run {command}"))
    }

    /// The advice about a member that is down.
    pub(super) fn advice_on_absent(&self, member: &Member) -> String {
        let has_leader = self.members.iter().any(|it| it.leads && it.trouble.is_none());
        if self.control.leader.is_none() {
            return "restart it; it can be removed only with a majority of the voters".into();
        }
        if member.leads || (member.electable && !has_leader) {
            return "restart it; it can be removed only once another node leads".into();
        }
        let shortage = self.shortage_without(std::slice::from_ref(&member.node));
        let first = shortage.map(|it| format!("{}, and then ", it.remedy())).unwrap_or_default();
        let node = &member.node;
        format!("restart it, or if it is permanently lost: {first}trefoil cluster remove {node}")
    }
}
