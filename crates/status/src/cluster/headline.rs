//! The sentences that sum up a status: who takes writes, and what a failure would cost.

use super::alerts::Kind;
use super::{Group, Health, Status};
use crate::text::span;

/// More writers than this are counted instead of named.
const NAMES_MAX: usize = 5;

impl Status {
    /// Needs the alerts. `quorums` describes a leaderless cluster's settings.
    pub(super) fn headline(&self, groups: &[Group], quorums: &str) -> String {
        let reachable = self.nodes.iter().filter(|node| node.is_reachable()).count();
        let detail = match (self.mode.as_str(), self.shard_groups.len()) {
            ("leaderless", _) => format!("; leaderless, {quorums}"),
            ("multi-leader", _) => {
                let note = |name| if self.is_evacuated(name) { " (evacuated)" } else { "" };
                let names =
                    Vec::from_iter(groups.iter().map(|it| it.name.clone() + note(&it.name)));
                format!("; multi-leader, regions {}", names.join(", "))
            }
            (_, 0) if self.local.managed => String::new(),
            (_, 0) if !self.is_alone() => "; manual failover (REPLICAOF)".into(),
            (_, 0) => "; no other members".into(),
            (_, 1) => "; 1 shard".into(),
            (_, count) => format!("; {count} shards"),
        };
        let (count, writers) = (self.nodes.len(), self.writers(groups));
        format!("{reachable} of {count} nodes reachable; {writers}{detail}")
    }

    fn writers(&self, groups: &[Group]) -> String {
        let refuses =
            |it: &super::Alert| it.health == Health::Down && it.kind != Kind::ControlPlane;
        let is_stopped = groups.len() == 1 && self.alerts.iter().any(refuses);
        let writers = groups.iter().filter(|_| !is_stopped).filter_map(|group| {
            if !self.is_cache() {
                group.promise.as_ref().filter(|promise| promise.writes == "accepted")?;
            }
            let leader = self.nodes.iter().find(|it| Some(&it.node) == group.leader.as_ref())?;
            leader.is_reachable().then_some(leader.display_name.as_str())
        });
        match &writers.collect::<Vec<_>>()[..] {
            [] if let Some((address, _)) = groups.iter().find_map(|it| it.full_leader.as_ref()) => {
                format!("the leader at {address} refuses new connections")
            }
            [] => "no reachable node takes writes".into(),
            [name] => format!("{name} takes writes"),
            names if names.len() > NAMES_MAX => format!("{} nodes take writes", names.len()),
            [names @ .., last] => format!("{} and {last} take writes", names.join(", ")),
        }
    }

    fn is_alone(&self) -> bool {
        self.nodes.len() <= 1 && self.local.full_leader.is_none()
    }

    fn is_cache(&self) -> bool {
        self.local.members.iter().any(|member| member.is_cache)
    }

    /// A sentence each on the loss of a node, of power, and of all disks.
    #[must_use]
    pub fn losses(&self) -> Vec<String> {
        if self.is_cache() {
            return vec!["A restart loses all data (persistence no).".into()];
        }
        let costs = [
            ("no", "can lose any unflushed writes"),
            ("everysec", "can lose the last second of writes"),
            ("always", "loses nothing from a leader's log"),
        ];
        let is_used = |policy| self.groups.iter().any(|it| it.fsync.as_deref() == Some(policy));
        let power = costs.into_iter().find(|(policy, _)| is_used(*policy));
        let power = power.map(|(policy, cost)| format!("A power failure {cost} (fsync {policy})."));
        let backups = self.groups.iter().filter_map(|group| group.backup.as_ref());
        let backup = match backups.max_by_key(|it| (it.alert().is_some(), it.lag_ms)) {
            // Only a leader reports on the archive.
            None if self.groups.iter().any(|it| it.guarantee.is_none()) => None,
            None => Some("There are no continuous backups (backup-to).".into()),
            Some(_) if self.groups.iter().any(|it| it.shard.is_some() && it.backup.is_none()) => {
                Some("Some shards report no continuous backup.".into())
            }
            Some(it) if it.alert().is_some() || it.base_age_ms.is_none() => {
                Some("The continuous backup is not up to date.".into())
            }
            Some(it) => Some(format!("Backups are {} behind.", span(it.lag_ms.unwrap_or(0)))),
        };
        [self.risk.clone(), power, backup].into_iter().flatten().collect()
    }

    /// Puts the first row of the fault tolerance into a sentence.
    pub(super) fn next_failure(&self) -> Option<String> {
        let Some(row) = self.tolerance.first().filter(|row| row.failure == "any node") else {
            return self.is_alone().then(|| "No other node has a copy of the data.".into());
        };
        let all_up = self.nodes.iter().all(super::Node::is_reachable);
        let (service, conjunction) = match row.available {
            _ if self.health == Health::Down => ("", ""),
            true => ("service continues", if row.lossless { " and " } else { ", but " }),
            false => ("service can stop", if row.lossless { ", but " } else { " and " }),
        };
        let writes = match row.lossless {
            true => "acknowledged writes are kept",
            false => "the latest acknowledged writes may be lost",
        };
        let which = if all_up { "a" } else { "another" };
        Some(format!("If {which} node is lost, {service}{conjunction}{writes}."))
    }
}
