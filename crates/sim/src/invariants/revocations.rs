//! No leader is revoked as unreachable while a majority renews its lease, or when `failover` is
//! `manual`.

use trefoil_cluster::control::ControlWrite;
use trefoil_cluster::raft::Payload;
use trefoil_cluster::state::{Command, RevokeReason};
use trefoil_replica::control::storage::StorageJob;

use super::Checker;
use super::observe::group_of;
use crate::world::{Host, Micros, SECOND, World};

/// After this long, no voter's report of an earlier silence is still current.
const REPORTS_EXPIRE: Micros = SECOND;

impl Checker {
    /// Checks the entries that a node is about to write to its control log.
    pub(super) fn check_revocations(&mut self, world: &World, host: Host) {
        let entries = world.control_jobs(host).iter().flat_map(|job| match job {
            StorageJob::Write(_, ControlWrite::Raft(write)) => &write.entries[..],
            _ => &[],
        });
        for entry in entries {
            let Payload::Command(bytes) = &entry.payload else { continue };
            let Ok(Command::Revoke { shard, epoch, reason, .. }) = Command::decode(bytes) else {
                continue;
            };
            let shard = world.machines[host]
                .node()
                .filter(|it| it.replica.topology().merges())
                .map_or(shard, |it| group_of(it));
            let is_automatic = matches!(reason, RevokeReason::Silent | RevokeReason::Stranded);
            if !self.leaders.revoked.insert((shard, epoch)) || !is_automatic {
                continue;
            }
            // The leader may have been killed since the last step.
            self.check_leases(world);
            let steady = self.leaders.steady_since.get(&shard).filter(|(led, _)| *led == epoch);
            let since = steady.map(|(_, since)| self.agreed.voters_changed_at.max(*since));
            if self.promises.is_failover_manual {
                self.fail("manual failover", format!("n{host} revokes epoch {epoch} by itself"));
            } else if reason == RevokeReason::Silent
                && since.is_some_and(|since| since + REPORTS_EXPIRE <= world.now)
            {
                self.fail(
                    "rash revocation",
                    format!("n{host} revokes epoch {epoch}, whose lease is being renewed"),
                );
            }
        }
    }
}
