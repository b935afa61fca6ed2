//! P5: an acknowledged write that a failover has lost is in an archive on its leader's disk, if
//! that disk still had it. An automatic rejoin excuses no loss.

use trefoil_log::{Disk as _, FaultDisk};

use super::Checker;
use super::history::{WriteId, element};
use crate::world::World;

impl Checker {
    pub(super) fn check_archived(&mut self, world: &World, lost: &[WriteId]) {
        for &id in lost {
            let Some((epoch, _)) = self.history.writes[id].record else { continue };
            let lost_after = self.epochs[&epoch].lost_after;
            if self.promises.lost.contains(&epoch.1)
                || lost_after.is_some_and(|last| last < self.history.writes[id].lsn_max)
            {
                continue;
            }
            let mut machines = world.machines.iter();
            let leader = machines.find(|it| {
                it.node().is_some_and(|it| it.replica.replication.identity().node == epoch.1)
            });
            let rejoined = self.injected.iter().find(|(_, it)| it.rejoined.contains(&epoch.1));
            let leader = leader.or(rejoined.map(|(host, _)| &world.machines[*host]));
            if leader.is_some_and(|machine| !is_archived(&machine.disk, id)) {
                let text = format!("write {id} is lost, and node {} has not archived it", epoch.1);
                return self.fail("P5", text);
            }
        }
    }
}

/// Whether a diverged archive contains the write, or the node has set a whole history aside.
fn is_archived(disk: &FaultDisk, id: WriteId) -> bool {
    let text = element(id, 0);
    let contains = |name: &str| {
        disk.contents(name)
            .is_some_and(|bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
    };
    let names = disk.list().unwrap_or_default();
    names
        .iter()
        .any(|name| name.contains("aside-") || (name.starts_with("diverged-") && contains(name)))
}
