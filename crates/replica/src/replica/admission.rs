//! Write admission: a leader refuses writes while too few followers are connected.
//!
//! `acks` refuses writes that could not be acknowledged. Redis's `min-replicas-to-write` only
//! requires recent contact with followers, and guarantees nothing about an individual write.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_replication::single_leader::{Acks, OnLost};

use crate::replica::Replica;
use crate::single_leader::replication::follower::{FollowerRow, FollowerState};

/// The number of online followers that sent a message within `max_lag_seconds`.
#[must_use]
pub fn good_followers(rows: &[FollowerRow], max_lag_seconds: u64) -> usize {
    let max_ms = max_lag_seconds.saturating_mul(1_000);
    let counted = rows.iter().filter(|row| !row.is_read_replica);
    counted.filter(|row| row.state.is_online() && row.silent_ms <= max_ms).count()
}

impl Replica {
    /// Whether a live, streaming follower has yet to receive record `lsn`.
    #[must_use]
    pub fn is_awaited_by_followers(&self, lsn: Lsn) -> bool {
        let waits = |row: &FollowerRow| {
            row.state == FollowerState::Streaming
                && row.received < lsn
                && row.silent_ms < 1_000
                && !row.is_read_replica
        };
        self.replication.is_leading() && self.replication.followers().iter().any(waits)
    }

    /// Whether this leader must refuse writes: it is an interim leader, or too few followers are
    /// attached. The peer thread evaluates it on each tick, and workers read the result from
    /// `Replication::is_blocked`.
    #[must_use]
    pub fn refuses_writes(&self) -> bool {
        self.replication.is_leading()
            && (self.control_plane.is_interim() || self.lacks_good_followers() || self.lacks_acks())
    }

    /// Whether `min-replicas-to-write` is not met.
    fn lacks_good_followers(&self) -> bool {
        let settings = &self.settings.replication;
        let wanted = settings.min_replicas_to_write.load(Relaxed);
        let max_lag_seconds = settings.min_replicas_max_lag_seconds.load(Relaxed);
        if wanted == 0 || max_lag_seconds == 0 {
            return false;
        }
        (good_followers(&self.replication.followers(), max_lag_seconds) as u64) < wanted
    }

    /// Whether `acks` can't be met under `on-lost-acks block`.
    fn lacks_acks(&self) -> bool {
        let policy = self.settings.policy();
        if policy.on_lost == OnLost::Degrade || policy.acks == Acks::Async {
            return false;
        }
        let rows = self.replication.followers();
        let attached = rows.iter().filter(|row| row.is_member && row.state.is_online()).count();
        let members = self.replication.members().len();
        policy.acks.needed(members).is_none_or(|needed| attached < needed)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::NodeId;

    use super::*;
    use crate::host::NoHost;
    use crate::single_leader::replication::Role;
    use crate::single_leader::replication::testing::row;

    fn set(replica: &Replica, name: &str, value: &str) {
        replica.set_config(&[(name.as_bytes(), value.as_bytes())]).expect("a good value");
    }

    #[test]
    fn min_replicas_to_write_counts_only_healthy_followers() {
        let replica = Replica::for_tests(NoHost);
        let replication = &replica.replication;
        replication.set_followers(vec![
            row(1),
            FollowerRow { silent_ms: 3_001, ..row(2) },
            FollowerRow { state: FollowerState::Detached, ..row(3) },
        ]);
        assert!(!replica.refuses_writes());
        set(&replica, "min-slaves-to-write", "2");
        assert!(!replica.refuses_writes());
        set(&replica, "min-replicas-max-lag", "3");
        assert!(replica.refuses_writes());
        set(&replica, "min-replicas-max-lag", "0");
        assert!(!replica.refuses_writes());
        set(&replica, "min-replicas-max-lag", "3");
        replication.set_role(Role::Following);
        assert!(!replica.refuses_writes());
    }

    #[test]
    fn only_a_leader_takes_the_fast_path() {
        let replica = Replica::for_tests(NoHost);
        replica.replication.set_role(Role::Following);
        replica.update_write_admission();
        assert!(replica.is_special());
        replica.replication.set_role(Role::Leading);
        replica.update_write_admission();
        assert!(!replica.is_special());
    }

    #[test]
    fn writes_need_as_many_members_as_acknowledge_them() {
        let replica = Replica::for_tests(NoHost);
        let replication = &replica.replication;
        let member = |id| FollowerRow { is_member: true, ..row(id) };
        replication.set_members(vec![NodeId(1), NodeId(2)]);
        replication.set_followers(vec![member(1), row(3)]);
        set(&replica, "acks", "semi-sync:1");
        assert!(!replica.refuses_writes());
        set(&replica, "acks", "semi-sync:2");
        assert!(replica.refuses_writes(), "a non-member does not count");
        set(&replica, "acks", "sync");
        assert!(replica.refuses_writes());
        replication.set_followers(vec![member(1), member(2)]);
        assert!(!replica.refuses_writes());
        replication.set_members(vec![]);
        replication.set_followers(vec![]);
        assert!(replica.refuses_writes(), "zero followers never satisfy `all`");
        set(&replica, "on-lost-acks", "degrade");
        assert!(!replica.refuses_writes());
    }
}
